//! The file `revoked.crl`: the list of this CA, followed by those of the other CAs in `ca.pem`.
//!
//! While the CA is changed, `ca.pem` has the old one too, and its key is gone. So its signed list is carried over.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    time::SystemTime,
};

use rcgen::{CertificateRevocationListParams, KeyIdMethod, RevokedCertParams};
use x509_parser::prelude::{CertificateRevocationList, FromDer};
use x509_validator::CertificateExt;

use super::{Authority, BACKDATED_BY, CA_VALIDITY, VALIDITY, write};
use crate::{
    certificate::{parse_whole, time},
    error::FileError,
    pem,
    revocation::has_signed,
};

/// The name of the revocation list in the directory of a CA.
pub const LIST_FILE: &str = "revoked.crl";

/// The time of each revocation, by serial number.
pub(super) type Serials = BTreeMap<Vec<u8>, SystemTime>;

/// A list that a CA in `ca.pem` has signed.
pub(super) struct List {
    pem: String,
    /// The place of the signer in `ca.pem`.
    pub signer: usize,
    pub serials: Serials,
    next_update: Option<SystemTime>,
}

impl Authority {
    /// Returns the lists in `revoked.crl` and in these copies of it. What is damaged or of another CA is left out.
    pub(super) fn earlier_lists(&self, copies: &[PathBuf]) -> Vec<List> {
        let (own, mut lists) = (self.dir.join(LIST_FILE), Vec::new());
        for file in [&own].into_iter().chain(copies) {
            let text = pem::read(file).unwrap_or_default();
            let blocks = text.split_inclusive("-----END X509 CRL-----\n");
            lists.extend(blocks.filter_map(|block| self.list_of(block)));
        }
        lists
    }

    fn list_of(&self, block: &str) -> Option<List> {
        let block = &block[block.rfind("-----BEGIN X509 CRL-----")?..];
        let der = pem::revocation_lists(block.as_bytes()).ok()?;
        let (_, list) = CertificateRevocationList::from_der(&der).ok()?;
        let signer = self.signer(|ca| has_signed(ca, &list))?;
        let revoked = list.iter_revoked_certificates();
        let revoked = revoked.map(|it| (it.serial().to_bytes_be(), time(it.revocation_date)));
        Some(List {
            pem: block.to_owned(),
            signer,
            serials: revoked.collect(),
            next_update: list.next_update().map(time),
        })
    }

    /// Writes the file with these revocations of this CA, and with all of `earlier`. Returns its path.
    pub(super) fn write_lists(
        &self,
        mut serials: Serials,
        earlier: Vec<List>,
    ) -> Result<PathBuf, FileError> {
        let path = self.dir.join(LIST_FILE);
        let (own, mut others): (Vec<_>, Vec<_>) =
            earlier.into_iter().partition(|it| it.signer == self.own);
        serials.extend(own.iter().flat_map(|it| it.serials.clone()));
        // Each signature differs, and `status` warns about nodes whose files differ. So sign only if that is needed.
        let lasts_until = Some(SystemTime::now() + VALIDITY);
        let is_current =
            |list: &List| list.serials.len() == serials.len() && list.next_update > lasts_until;
        let mut text = match own.into_iter().find(is_current) {
            Some(list) => list.pem,
            None => self.sign_list(serials, &path)?,
        };
        others.sort_by_key(|it| (it.signer, std::cmp::Reverse(it.serials.len())));
        let mut written = BTreeSet::new();
        for list in others {
            let count = written.len();
            written.extend(list.serials.into_keys().map(|it| (list.signer, it)));
            if written.len() > count {
                text += &list.pem;
            }
        }
        write(&path, &text, 0o644)?;
        Ok(path)
    }

    fn sign_list(&self, serials: Serials, path: &Path) -> Result<String, FileError> {
        let now = SystemTime::now();
        let revoked = serials
            .into_iter()
            .map(|(serial, since)| RevokedCertParams {
                serial_number: serial.into(),
                revocation_time: since.into(),
                reason_code: None,
                invalidity_date: None,
            });
        let revoked_certs = Vec::from_iter(revoked);
        let ca = parse_whole(self.certificate());
        let key_id = ca.as_ref().and_then(|ca| ca.subject_key_identifier());
        let params = CertificateRevocationListParams {
            this_update: (now - BACKDATED_BY).into(),
            // The list changes only by a revocation, so it needs no renewal while the CA is valid.
            next_update: (now + CA_VALIDITY).into(),
            // Number the list by its count of revocations. They are never removed, so a newer list has a higher number.
            crl_number: (revoked_certs.len() as u64 + 1).into(),
            issuing_distribution_point: None,
            revoked_certs,
            key_identifier_method: key_id.map_or(KeyIdMethod::Sha256, |id| {
                KeyIdMethod::PreSpecified(id.to_vec())
            }),
        };
        let signed = params.signed_by(&self.issuer).and_then(|list| list.pem());
        signed.map_err(|error| FileError::new(path, error))
    }
}

//! Certificate revocation lists, from one file that can be reloaded.
//!
//! - A certificate is revoked if a list of its issuer has its serial number. A CA without a list has revoked nothing.
//! - An issuer is known by its common name. Go's `CreateCRL` encodes the whole name again, so its bytes can differ.
//! - A list stays in force after its date of next update, as in etcd.
//! - A list can only refuse certificates, so it needs no trusted signer. If the CA file has its issuer, the signature is
//!   still checked, to find a damaged or mistaken file.
//! - A reload ends the open connections of the certificates that it revokes ([`Revocation`]).
//!
//! webpki's own check is not used, because it reads neither lists nor certificates of version 1.

mod connection;

use std::{
    collections::{HashMap, HashSet},
    fmt,
    path::{Path, PathBuf},
    time::SystemTime,
};

use parking_lot::Mutex;
use rustls::{CertificateError, Error};
use tokio::sync::oneshot;
use x509_parser::prelude::{CertificateRevocationList, FromDer, X509Certificate};

pub use self::connection::{Revocable, Revocation};
use crate::{
    algorithms,
    certificate::{self, Certificate, common_name_in, parse_whole},
    error::FileError,
    pem,
};

/// The common name of a certificate's issuer, and its serial number.
type Id = (String, Vec<u8>);

fn id(der: &[u8]) -> Option<Id> {
    let parsed = parse_whole(der)?;
    Some((
        common_name_in(parsed.issuer()).to_owned(),
        parsed.serial.to_bytes_be(),
    ))
}

/// The parsed revocation lists of one file.
#[derive(Default)]
pub(crate) struct Lists {
    /// The revoked serial numbers, by issuer.
    serials: HashMap<String, HashSet<Vec<u8>>>,
    /// The earliest date of next update.
    next_update: Option<SystemTime>,
}

impl Lists {
    pub(crate) fn parse(bytes: &[u8], cas: &[X509Certificate<'_>]) -> Result<Self, String> {
        let der = pem::revocation_lists(bytes)?;
        let (mut rest, mut lists) = (&der[..], Self::default());
        while !rest.is_empty() {
            let list;
            (rest, list) = CertificateRevocationList::from_der(rest).map_err(|_| {
                "is damaged, or is no revocation list; `openssl ca -gencrl` makes one".to_owned()
            })?;
            check_signature(&list, cas)?;
            let issuer = common_name_in(list.issuer()).to_owned();
            let serials = lists.serials.entry(issuer);
            let revoked = list.iter_revoked_certificates();
            serials
                .or_default()
                .extend(revoked.map(|it| it.serial().to_bytes_be()));
            let dates = [lists.next_update, list.next_update().map(certificate::time)];
            lists.next_update = dates.into_iter().flatten().min();
        }
        Ok(lists)
    }

    fn has(&self, (issuer, serial): &Id) -> bool {
        self.serials
            .get(issuer)
            .is_some_and(|it| it.contains(serial))
    }
}

/// Fails if CAs have the name of the list's issuer, and none of them can have signed it.
fn check_signature(
    list: &CertificateRevocationList<'_>,
    cas: &[X509Certificate<'_>],
) -> Result<(), String> {
    let (signed, signature) = (list.tbs_cert_list.as_ref(), list.signature_value.as_ref());
    let issuers = cas.iter().filter(|ca| ca.subject() == list.issuer());
    let mut issuers = issuers.peekable();
    let is_wrong = |ca: &X509Certificate<'_>| {
        let algorithm = &list.signature_algorithm;
        algorithms::is_signed(algorithm, ca.public_key(), signed, signature) == Some(false)
    };
    if issuers.peek().is_some() && issuers.all(is_wrong) {
        return Err(format!(
            "the list of {} is damaged, or was not signed by the trusted CA of that name",
            list.issuer()
        ));
    }
    Ok(())
}

/// The lists that were last loaded from a file.
pub(crate) struct Revocations {
    path: PathBuf,
    state: Mutex<State>,
}

/// The last loaded revocation file, its parsed lists, and the open connections that a reload may have to end.
///
/// - `lists` are the contents of `bytes`, which is `None` before the first load.
/// - No certificate in `connections` is in `lists`. A closed connection stays until the next reload.
#[derive(Default)]
struct State {
    bytes: Option<Vec<u8>>,
    lists: Lists,
    connections: Vec<(Vec<Id>, oneshot::Sender<()>)>,
}

impl fmt::Debug for Revocations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.path.fmt(f)
    }
}

impl Revocations {
    /// Creates empty lists. [`Self::reload`] reads the file.
    pub(crate) fn new(path: PathBuf) -> Self {
        let state = Mutex::default();
        Self { path, state }
    }

    /// Reads the file, and returns whether it has changed. After an error, the previous lists stay in use.
    pub(crate) fn reload<'a>(
        &self,
        cas: impl Iterator<Item = X509Certificate<'a>>,
    ) -> Result<bool, FileError> {
        let failed = |why| FileError::new(&self.path, why);
        let is_open = |(_, revoke): &(_, oneshot::Sender<()>)| !revoke.is_closed();
        self.state.lock().connections.retain(is_open);
        let bytes = pem::read_bytes(&self.path).map_err(failed)?;
        if self.state.lock().bytes.as_ref() == Some(&bytes) {
            return Ok(false);
        }
        let lists = Lists::parse(&bytes, &Vec::from_iter(cas)).map_err(failed)?;
        let mut state = self.state.lock();
        let connections = &mut state.connections;
        let revoked = connections.extract_if(.., |(ids, _)| ids.iter().any(|id| lists.has(id)));
        for (_, revoke) in revoked {
            // Sending fails if the connection has just closed.
            let _ = revoke.send(());
        }
        (state.bytes, state.lists) = (Some(bytes), lists);
        Ok(true)
    }

    /// Refuses a certificate that is revoked, or whose serial number cannot be read.
    pub(crate) fn check(&self, der: &[u8]) -> Result<(), Error> {
        let id = id(der).ok_or(CertificateError::BadEncoding)?;
        if self.state.lock().lists.has(&id) {
            return Err(CertificateError::Revoked.into());
        }
        Ok(())
    }

    /// Follows the certificate of a connection, and its intermediates.
    pub(crate) fn follow<'a>(&self, chain: impl Iterator<Item = &'a [u8]>) -> Revocation {
        let ids: Vec<_> = chain.filter_map(id).collect();
        let (revoke, revoked) = oneshot::channel();
        let mut state = self.state.lock();
        // The lists may have been reloaded since the handshake, and now revoke this certificate.
        if ids.iter().any(|id| state.lists.has(id)) {
            let _ = revoke.send(());
        } else {
            state.connections.push((ids, revoke));
        }
        Revocation::on(revoked)
    }

    pub(crate) fn has(&self, certificate: &Certificate) -> bool {
        certificate.chain().any(|link| self.check(link).is_err())
    }

    pub(crate) fn next_update(&self) -> Option<(&Path, SystemTime)> {
        Some((&self.path, self.state.lock().lists.next_update?))
    }
}

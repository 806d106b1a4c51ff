//! What a CA has issued and revoked.
//!
//! ```text
//!   issue ──▶ issued/SERIAL.pem ── revoke ──▶ revoked/SERIAL.pem ── write_list ──▶ revoked.crl
//! ```
//!
//! - A renewal overwrites `NAME.pem`, but the former certificate stays valid. So each one has a record, and the
//!   revocation of a name covers them all.
//! - A record is never changed or removed. The list is made from the records, so its loss takes no revocation back.
//! - Another CA in `ca.pem` is still trusted, and cannot sign a list here. So a certificate of it counts as revoked only
//!   if an earlier list has it. Otherwise the revocation, or the new list, is refused.

use std::{
    collections::BTreeMap,
    fs,
    io::ErrorKind,
    path::{Path, PathBuf},
    time::SystemTime,
};

use super::{
    Authority,
    lists::{LIST_FILE, List},
    paths, write,
};
use crate::{
    algorithms,
    certificate::{common_name, parse_whole, time},
    error::FileError,
    pem,
    revocation::kept::to_hex,
};

const ISSUED: &str = "issued";
const REVOKED: &str = "revoked";

/// A certificate that has been revoked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Revoked {
    /// The common name of the certificate.
    pub name: String,
    /// The serial number, as `openssl x509 -serial` prints it.
    pub serial: String,
    /// The time at which the certificate expires.
    pub not_after: SystemTime,
}

/// A certificate that a CA in `ca.pem` has signed.
struct Record {
    /// The place of that CA in `ca.pem`.
    signer: usize,
    /// The PEM text of the certificate.
    pem: String,
    name: String,
    serial: Vec<u8>,
    not_after: SystemTime,
}

impl Authority {
    /// Revokes all certificates that were issued for a name, and writes the list. Returns them, the oldest first.
    pub fn revoke_name(&self, name: &str) -> Result<Vec<Revoked>, FileError> {
        self.revoke_names(&[name])
    }

    /// Like [`Self::revoke_name`]. If one name cannot be revoked, none is.
    pub fn revoke_names(&self, names: &[&str]) -> Result<Vec<Revoked>, FileError> {
        let mut issued =
            Vec::from_iter(self.records(ISSUED)?.into_iter().map(|(record, _)| record));
        for name in names {
            // Also read the current certificate file, because older versions of this tool kept no records.
            let current = paths(&self.dir, name).0;
            if current.exists() {
                issued.extend(self.record_of(&read(&current)?));
            }
            if issued.iter().all(|record| record.name != *name) {
                let why = format!(
                    "this CA knows no certificate of {name:?}; if you have a copy, give it with --file"
                );
                return Err(FileError::new(&self.dir, why));
            }
        }
        issued.retain(|record| names.contains(&&*record.name));
        self.revoke(issued)
    }

    /// Revokes the first certificate in a PEM file, and writes the list.
    pub fn revoke_file(&self, file: &Path) -> Result<Vec<Revoked>, FileError> {
        let text = read(file)?;
        let der = first_der(&text).unwrap_or_default();
        if self.trusted.iter().any(|ca| ca[..] == der[..]) {
            let why = "is the CA itself; docs/security.md has the steps to change the CA";
            return Err(FileError::new(file, why));
        }
        let Some(record) = self.record_of(&text) else {
            let why = format!(
                "the certificate is not from the CA in {}",
                self.dir.display()
            );
            return Err(FileError::new(file, why));
        };
        self.revoke(vec![record])
    }

    /// Returns whether a CA in `ca.pem` has revoked any certificate.
    pub fn has_revoked(&self) -> Result<bool, FileError> {
        let is_listed = self
            .earlier_lists(&[])
            .iter()
            .any(|it| !it.serials.is_empty());
        Ok(!self.records(REVOKED)?.is_empty() || is_listed)
    }

    /// Writes the lists of all revoked certificates, which may be empty. Returns the path of their file.
    pub fn write_list(&self) -> Result<PathBuf, FileError> {
        self.write_list_with(&[])
    }

    /// Like [`Self::write_list`], and keeps the revocations in these copies of the file too.
    pub fn write_list_with(&self, copies: &[PathBuf]) -> Result<PathBuf, FileError> {
        let (earlier, mut serials) = (self.earlier_lists(copies), BTreeMap::new());
        for (record, since) in self.records(REVOKED)? {
            self.check_can_revoke(&record, &earlier)?;
            if record.signer == self.own {
                serials.insert(record.serial, since);
            }
        }
        self.write_lists(serials, earlier)
    }

    /// Fails if a certificate would stay valid, because only another CA in `ca.pem` can list it.
    fn check_can_revoke(&self, record: &Record, earlier: &[List]) -> Result<(), FileError> {
        let has_it =
            |it: &List| it.signer == record.signer && it.serials.contains_key(&record.serial);
        let has_expired = record.not_after < SystemTime::now();
        if record.signer == self.own || has_expired || earlier.iter().any(has_it) {
            return Ok(());
        }
        let ca = parse_whole(&self.trusted[record.signer]).map(|it| common_name(&it));
        let why = format!(
            "cannot revoke the certificate {} of {:?}, because ca-key.pem is not the key of its CA {:?}; append a \
             list of that CA which has it to this file, or remove that CA from ca.pem",
            to_hex(&record.serial),
            record.name,
            ca.unwrap_or_default()
        );
        Err(FileError::new(&self.dir.join(LIST_FILE), why))
    }

    /// Records a new certificate, and the one in the file that it will replace.
    pub(super) fn record_issue(&self, file: &Path, new: &str) -> Result<(), FileError> {
        // A missing or damaged file has nothing to record, and must not prevent a renewal.
        let former = read(file).ok();
        let all = former.as_deref().into_iter().chain([new]);
        all.filter_map(|text| self.record_of(text))
            .try_for_each(|record| self.keep(ISSUED, &record))
    }

    fn revoke(&self, records: Vec<Record>) -> Result<Vec<Revoked>, FileError> {
        let (earlier, mut revoked) = (self.earlier_lists(&[]), BTreeMap::new());
        let mut all = records.iter();
        all.try_for_each(|record| self.check_can_revoke(record, &earlier))?;
        for record in records {
            self.keep(REVOKED, &record)?;
            let (serial, not_after) = (to_hex(&record.serial), record.not_after);
            let name = record.name;
            revoked.insert(
                (not_after, serial.clone()),
                Revoked {
                    name,
                    serial,
                    not_after,
                },
            );
        }
        self.write_list()?;
        Ok(revoked.into_values().collect())
    }

    fn keep(&self, folder: &str, record: &Record) -> Result<(), FileError> {
        let folder = self.dir.join(folder);
        fs::create_dir_all(&folder).map_err(|error| FileError::new(&folder, error))?;
        let path = folder.join(format!("{}.pem", to_hex(&record.serial)));
        if path.exists() {
            return Ok(());
        }
        write(&path, &record.pem, 0o644)
    }

    /// Returns the records of the CAs in `ca.pem` in a folder, each with the time at which it was written.
    fn records(&self, folder: &str) -> Result<Vec<(Record, SystemTime)>, FileError> {
        let folder = self.dir.join(folder);
        let entries = match fs::read_dir(&folder) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(|error| FileError::new(&folder, error))?,
        };
        let mut records = Vec::new();
        for entry in entries {
            let path = entry
                .map_err(|error| FileError::new(&folder, error))?
                .path();
            if path.extension().is_none_or(|it| it != "pem") {
                continue;
            }
            let text = read(&path)?;
            let written = path.metadata().and_then(|it| it.modified());
            let written = written.map_err(|error| FileError::new(&path, error))?;
            match self.record_of(&text) {
                Some(record) => records.push((record, written)),
                // Skip the records of a former CA that is no longer trusted.
                None if self.is_of_other_issuer(&text) == Some(true) => {}
                // Fail, because skipping the record would leave its certificate unrevoked.
                None => {
                    let why = "is damaged, or is from a former key of the CA; restore it from a copy, or remove it";
                    return Err(FileError::new(&path, why));
                }
            }
        }
        Ok(records)
    }

    fn is_of_other_issuer(&self, text: &str) -> Option<bool> {
        let der = first_der(text)?;
        let (ca, parsed) = (parse_whole(self.certificate())?, parse_whole(&der)?);
        Some(ca.subject().as_raw() != parsed.issuer().as_raw())
    }

    /// Parses a PEM text into a record. Returns `None` if the text has no certificate that a CA in `ca.pem` has signed.
    fn record_of(&self, text: &str) -> Option<Record> {
        let der = first_der(text)?;
        let parsed = parse_whole(&der)?;
        let (signed, signature) = (
            parsed.tbs_certificate.as_ref(),
            parsed.signature_value.as_ref(),
        );
        let algorithm = &parsed.signature_algorithm;
        let signer =
            self.signer(|ca| algorithms::is_signed(algorithm, ca.public_key(), signed, signature));
        Some(Record {
            signer: signer?,
            pem: text.to_owned(),
            name: common_name(&parsed),
            serial: parsed.serial.to_bytes_be(),
            not_after: time(parsed.validity().not_after),
        })
    }
}

/// Returns the PEM block of the first certificate in a file. The rest of the file may have a key.
fn read(file: &Path) -> Result<String, FileError> {
    const BEGIN: &str = "-----BEGIN CERTIFICATE-----";
    const END: &str = "-----END CERTIFICATE-----";
    let failed = |why| FileError::new(file, why);
    let text = pem::read(file).map_err(failed)?;
    pem::certificates(&text).map_err(failed)?;
    let block = text
        .split_once(BEGIN)
        .and_then(|(_, rest)| rest.split_once(END));
    let (body, _) = block.ok_or_else(|| failed("has a damaged PEM block".to_owned()))?;
    Ok(format!("{BEGIN}{body}{END}\n"))
}

fn first_der(text: &str) -> Option<Vec<u8>> {
    Some(pem::certificates(text).ok()?.first()?.to_vec())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Certificate, Credentials,
        authority::{Holder, VALIDITY, files},
    };

    fn issue(ca: &Authority, name: &str) -> Certificate {
        let issued = ca.issue(name, Holder::Client, SystemTime::now() + VALIDITY);
        Credentials::load(issued.unwrap())
            .unwrap()
            .certificate()
            .unwrap()
    }

    /// Returns for each certificate whether a node with the CA's list refuses it.
    fn refused<const N: usize>(dir: &Path, certificates: [&Certificate; N]) -> [bool; N] {
        let node = Credentials::load_with_revocations(files(dir, "app"), Some(dir.join(LIST_FILE)))
            .unwrap();
        assert_eq!(node.doubtful_revocations(), None);
        certificates.map(|it| node.is_revoked(it))
    }

    #[test]
    fn a_name_is_revoked_with_its_replaced_certificates_and_can_get_a_new_one() {
        let dir = tempfile::tempdir().unwrap();
        let (dir, ca) = (dir.path(), Authority::open(dir.path()).unwrap());
        let (first, other) = (issue(&ca, "app"), issue(&ca, "other"));
        // The directory of an older version has no records.
        fs::remove_dir_all(dir.join(ISSUED)).unwrap();
        let second = issue(&ca, "app");
        ca.write_list().unwrap();
        assert_eq!(refused(dir, [&first, &second]), [false, false]);
        assert!(!ca.has_revoked().unwrap());

        fs::remove_file(dir.join("app.pem")).unwrap();
        assert_eq!(ca.revoke_name("app").unwrap().len(), 2);
        let third = issue(&ca, "app");
        let all = [&first, &second, &third, &other];
        assert_eq!(refused(dir, all), [true, true, false, false]);

        fs::remove_file(dir.join(LIST_FILE)).unwrap();
        assert_eq!(ca.revoke_name("other").unwrap().len(), 1);
        assert_eq!(refused(dir, all), [true, true, false, true]);
    }

    #[test]
    fn a_former_ca_keeps_its_revocations_while_it_is_trusted_and_gets_no_new_ones() {
        let [dir, old, new] = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let [dir, old, new] = [&dir, &old, &new].map(|it| it.path());
        let text = |dir: &Path, name: &str| fs::read_to_string(dir.join(name)).unwrap();
        let ca = Authority::open(dir).unwrap();
        let [leaked, of_old] = ["leaked", "app"].map(|name| issue(&ca, name));
        ca.revoke_name("leaked").unwrap();
        for name in ["ca.pem", "ca-key.pem", "app.pem", LIST_FILE] {
            fs::copy(dir.join(name), old.join(name)).unwrap();
        }

        Authority::open(new).unwrap();
        fs::write(
            dir.join("ca.pem"),
            text(old, "ca.pem") + &text(new, "ca.pem"),
        )
        .unwrap();
        fs::copy(new.join("ca-key.pem"), dir.join("ca-key.pem")).unwrap();
        let ca = Authority::open(dir).unwrap();
        let [of_new, other] = ["app", "other"].map(|name| issue(&ca, name));
        let all = [&leaked, &of_old, &of_new, &other];
        let cannot = |error: FileError| assert!(error.why.contains("cannot revoke"), "{error}");
        cannot(ca.revoke_names(&["other", "app"]).unwrap_err());
        ca.write_list().unwrap();
        assert_eq!(refused(dir, all), [true, false, false, false]);

        fs::remove_file(dir.join(LIST_FILE)).unwrap();
        cannot(ca.write_list().unwrap_err());
        Authority::open(old).unwrap().revoke_name("app").unwrap();
        ca.write_list_with(&[old.join(LIST_FILE)]).unwrap();
        assert_eq!(ca.revoke_name("app").unwrap().len(), 2);
        assert_eq!(refused(dir, all), [true, true, true, false]);

        fs::copy(new.join("ca.pem"), dir.join("ca.pem")).unwrap();
        Authority::open(dir).unwrap().write_list().unwrap();
        assert_eq!(refused(dir, all), [false, false, true, false]);
    }

    #[test]
    fn a_file_revokes_only_its_own_certificate_and_only_one_of_this_ca() {
        let [dir, foreign] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let (dir, ca) = (dir.path(), Authority::open(dir.path()).unwrap());
        issue(&Authority::open(foreign.path()).unwrap(), "app");
        let leaked = issue(&ca, "app");
        let text = |name: &str| fs::read_to_string(dir.join(name)).unwrap();
        let saved = format!("\u{feff}{}{}", text("app-key.pem"), text("app.pem"));
        assert!(saved.contains("PRIVATE KEY"));
        fs::write(dir.join("leak"), saved.replace('\n', "\r\n")).unwrap();
        let renewed = issue(&ca, "app");
        for (file, cause) in [
            (foreign.path().join("app.pem"), "not from the CA"),
            (dir.join("ca.pem"), "the CA itself"),
            (dir.join("app-key.pem"), "no certificate"),
        ] {
            let error = ca.revoke_file(&file).unwrap_err();
            assert!(error.why.contains(cause), "{error}");
        }
        assert!(
            ca.revoke_name("ap")
                .unwrap_err()
                .why
                .contains("knows no certificate")
        );
        assert!(!ca.has_revoked().unwrap());

        let revoked = ca.revoke_file(&dir.join("leak")).unwrap();
        assert_eq!(refused(dir, [&leaked, &renewed]), [true, false]);
        let record = format!("{REVOKED}/{}.pem", revoked[0].serial);
        assert!(!text(&record).contains("PRIVATE KEY"));

        fs::write(dir.join(&record), "").unwrap();
        assert_eq!(ca.write_list().unwrap_err().path, dir.join(record));
    }
}

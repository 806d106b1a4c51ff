//! A small certificate authority in a directory.
//!
//! ```text
//!   ca.pem, ca-key.pem        the CA
//!   NAME.pem, NAME-key.pem    a node or a client
//!   issued/, revoked/         the records for revocations
//!   revoked.crl               the revocation lists
//! ```
//!
//! Keys are ECDSA P-256, and only the file's owner can read them. Each file is replaced atomically.

mod lists;
mod records;

use std::{
    ffi::OsString,
    fs,
    io::Write,
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
};
use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{GeneralName, GeneralSubtree, X509Certificate};

pub use self::{lists::LIST_FILE, records::Revoked};
use crate::{Files, certificate::parse_whole, error::FileError, pem};

const DAY: Duration = Duration::from_secs(24 * 3600);
/// How long a new CA is valid.
const CA_VALIDITY: Duration = DAY.saturating_mul(3650);
/// How long a new certificate is valid by default.
pub const VALIDITY: Duration = DAY.saturating_mul(365);
/// New certificates are backdated by this time, so that they also work on a machine whose clock is behind.
const BACKDATED_BY: Duration = DAY;
const CA: &str = "ca";
/// A DNS name in the certificate of every node, and of no client. So `peer_cert_allowed_hostname` with this name also
/// admits nodes that are added later. The name never resolves, and no public CA issues it (RFC 2606).
pub const PEER_HOST: &str = "peer.holdfast.invalid";

/// Returns the paths of the certificate, key and CA files for the node or client `name` in `dir`.
pub fn files(dir: &Path, name: &str) -> Files {
    let (cert, key) = paths(dir, name);
    Files {
        cert: Some(cert),
        key: Some(key),
        ca: Some(paths(dir, CA).0),
    }
}

/// Returns the flags that make `holdfast start` or etcd use these files on the client port and the peer port.
pub fn node_flags(files: &Files) -> Vec<OsString> {
    let files = [
        ("cert", &files.cert),
        ("key", &files.key),
        ("trusted-ca", &files.ca),
    ];
    let mut flags = Vec::new();
    for port in ["", "peer-"] {
        for (name, path) in files {
            if let Some(path) = path {
                flags.extend([format!("--{port}{name}-file").into(), path.into()]);
            }
        }
    }
    flags
}

fn paths(dir: &Path, name: &str) -> (PathBuf, PathBuf) {
    let path = |ending| dir.join(format!("{name}{ending}.pem"));
    (path(""), path("-key"))
}

/// The kind of holder that a certificate is issued to.
#[derive(Clone, Copy, Debug)]
pub enum Holder<'a> {
    /// A node, with the DNS names and IP addresses at which it is reached. Loopback is always added, and so is
    /// [`PEER_HOST`] if the CA may issue that name.
    Node(&'a [String]),
    /// A client. Its certificate does not allow server authentication, so it cannot pose as a node.
    Client,
}

/// A certificate authority with its private key, which can issue certificates.
pub struct Authority {
    dir: PathBuf,
    /// The CAs in `ca.pem`. There are two while the CA is changed.
    trusted: Vec<CertificateDer<'static>>,
    /// The place in `trusted` of the CA whose key is here.
    own: usize,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    /// Returns whether the directory has the certificate or the key of a CA.
    pub fn exists(dir: &Path) -> bool {
        let (cert, key) = paths(dir, CA);
        cert.exists() || key.exists()
    }

    /// Opens the CA in a directory. Creates the directory and the CA if they are missing.
    pub fn open(dir: &Path) -> Result<Self, FileError> {
        if !Self::exists(dir) {
            create(dir)?;
        }
        let (cert, key) = paths(dir, CA);
        let certificates = pem::read(&cert).and_then(|text| pem::certificates(&text));
        let certificates = certificates.map_err(|why| FileError::new(&cert, why))?;
        let private = pem::read(&key).and_then(|text| pem::key(&text));
        let private = private.map_err(|why| FileError::new(&key, why))?;
        let pair = KeyPair::try_from(&private);
        let pair = pair.map_err(|_| FileError::new(&key, "the key must be in PKCS#8 format"))?;
        // `ca.pem` may hold an old and a new CA, so find the certificate that matches the key.
        let public = pair.public_key_raw();
        let mut all = certificates.iter();
        let own = all.position(|der| der.windows(public.len()).any(|part| part == public));
        let own = own.ok_or_else(|| FileError::new(&key, "the key does not belong to ca.pem"))?;
        let issuer = Issuer::from_ca_cert_der(&certificates[own], pair);
        Ok(Self {
            dir: dir.to_owned(),
            issuer: issuer.map_err(|error| FileError::new(&cert, error))?,
            trusted: certificates,
            own,
        })
    }

    fn certificate(&self) -> &CertificateDer<'static> {
        &self.trusted[self.own]
    }

    /// Returns the place in `ca.pem` of the first CA that has signed something.
    fn signer(&self, has_signed: impl Fn(&X509Certificate<'_>) -> Option<bool>) -> Option<usize> {
        let mut cas = self.trusted.iter().map(|der| parse_whole(der));
        cas.position(|ca| ca.is_some_and(|ca| has_signed(&ca) == Some(true)))
    }

    /// Issues a certificate with a new key, valid until `until`, and writes both files. Overwrites existing files.
    pub fn issue(
        &self,
        name: &str,
        holder: Holder<'_>,
        until: SystemTime,
    ) -> Result<Files, FileError> {
        let (cert, key) = paths(&self.dir, name);
        if let Some(why) = name_problem(name) {
            return Err(FileError::new(&cert, why));
        }
        let failed = |error| FileError::new(&cert, error);
        let mut usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        let mut hosts = Vec::new();
        if let Holder::Node(given) = holder {
            usages.push(ExtendedKeyUsagePurpose::ServerAuth);
            hosts.extend_from_slice(given);
            hosts.extend(["localhost", "127.0.0.1", "::1"].map(str::to_owned));
            hosts.extend(may_issue_peer_host(self.certificate()).then(|| PEER_HOST.to_owned()));
        }
        let mut params = params(name, hosts, until).map_err(failed)?;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = usages;
        params.use_authority_key_identifier_extension = true;
        let pair = new_key().map_err(failed)?;
        let signed = params.signed_by(&pair, &self.issuer).map_err(failed)?;
        self.record_issue(&cert, &signed.pem())?;
        write(&key, &pair.serialize_pem(), 0o600)?;
        write(&cert, &signed.pem(), 0o644)?;
        Ok(files(&self.dir, name))
    }
}

/// Writes a new key, and a certificate that it has signed for a server with these hosts. Overwrites existing files.
pub fn write_self_signed(
    cert: &Path,
    key: &Path,
    name: &str,
    hosts: Vec<String>,
    until: SystemTime,
) -> Result<(), FileError> {
    let failed = |error| FileError::new(cert, error);
    let mut params = params(name, hosts, until).map_err(failed)?;
    params.is_ca = IsCa::ExplicitNoCa;
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let pair = new_key().map_err(failed)?;
    let signed = params.self_signed(&pair).map_err(failed)?;
    write(key, &pair.serialize_pem(), 0o600)?;
    write(cert, &signed.pem(), 0o644)
}

/// Returns whether the name constraints of a CA allow [`PEER_HOST`]. One forbidden name makes a certificate invalid.
fn may_issue_peer_host(ca: &[u8]) -> bool {
    let parsed = parse_whole(ca);
    let Some(Ok(Some(constraints))) = parsed.as_ref().map(|ca| ca.name_constraints()) else {
        return true;
    };
    // For each constraint on DNS names, whether it covers the host.
    let covering = |subtrees: &Option<Vec<GeneralSubtree<'_>>>| -> Vec<bool> {
        let covers = |subtree: &GeneralSubtree<'_>| match subtree.base {
            GeneralName::DNSName(domain) => Some(PEER_HOST.ends_with(domain)),
            _ => None,
        };
        subtrees.iter().flatten().filter_map(covers).collect()
    };
    let permitted = covering(&constraints.value.permitted_subtrees);
    let excluded = covering(&constraints.value.excluded_subtrees);
    (permitted.is_empty() || permitted.contains(&true)) && !excluded.contains(&true)
}

/// Returns why the name of a node or client is invalid, or `None`. The name must also be usable as a file name.
pub fn name_problem(name: &str) -> Option<&'static str> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.@".contains(c);
    if !(1..=64).contains(&name.len()) || !name.chars().all(is_allowed) {
        Some("a name has 1 to 64 letters, digits, '-', '_', '.' or '@'")
    } else if name.eq_ignore_ascii_case(CA) || name.to_ascii_lowercase().ends_with("-key") {
        Some("this name is reserved for the file of a CA or a key")
    } else {
        None
    }
}

fn create(dir: &Path) -> Result<(), FileError> {
    fs::create_dir_all(dir).map_err(|error| FileError::new(dir, error))?;
    let (cert, key) = paths(dir, CA);
    let failed = |error| FileError::new(&cert, error);
    let pair = new_key().map_err(failed)?;
    // Put a part of the public key into the CA's name, so that two CAs in one bundle are easy to tell apart.
    let id = pair.public_key_raw().iter().rev().take(4);
    let id: String = id.map(|byte| format!("{byte:02x}")).collect();
    let until = SystemTime::now() + CA_VALIDITY;
    let mut params = params(&format!("Holdfast CA {id}"), Vec::new(), until).map_err(failed)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let signed = params.self_signed(&pair).map_err(failed)?;
    write(&key, &pair.serialize_pem(), 0o600)?;
    write(&cert, &signed.pem(), 0o644)
}

/// Generates a P-256 key. rcgen's default is P-384, whose signatures cost more CPU time in each handshake.
fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

fn params(
    name: &str,
    hosts: Vec<String>,
    until: SystemTime,
) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = (SystemTime::now().min(until) - BACKDATED_BY).into();
    params.not_after = until.into();
    Ok(params)
}

fn write(path: &Path, text: &str, mode: u32) -> Result<(), FileError> {
    let unfinished = path.with_extension("new");
    // Remove a leftover temporary file, because it may have other permissions.
    let _ = fs::remove_file(&unfinished);
    let mut options = fs::File::options();
    let created = options.write(true).create_new(true).mode(mode);
    let written = created.open(&unfinished).and_then(|mut file| {
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&unfinished, path)
    });
    written.map_err(|error| FileError::new(path, error))
}

#[cfg(test)]
mod tests {
    use rcgen::{GeneralSubtree::DnsName, NameConstraints};

    use super::*;

    #[test]
    fn all_new_keys_are_on_the_curve_p256() {
        let dir = tempfile::tempdir().unwrap();
        let until = SystemTime::now() + VALIDITY;
        let authority = Authority::open(dir.path()).unwrap();
        authority.issue("client", Holder::Client, until).unwrap();
        let (cert, key) = paths(dir.path(), "alone");
        write_self_signed(&cert, &key, "alone", Vec::new(), until).unwrap();

        for name in [CA, "client", "alone"] {
            let (_, key) = paths(dir.path(), name);
            let pair = KeyPair::from_pem(&fs::read_to_string(key).unwrap()).unwrap();
            assert_eq!(pair.algorithm(), &PKCS_ECDSA_P256_SHA256, "{name}");
        }
    }

    #[test]
    fn the_shared_name_of_nodes_is_left_out_below_a_ca_that_may_not_issue_it() {
        let may_issue = |permitted: &[&str], excluded: &[&str]| {
            let subtrees =
                |names: &[&str]| names.iter().map(|it| DnsName((*it).to_owned())).collect();
            let mut params = params("ca", Vec::new(), SystemTime::now()).unwrap();
            params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
            params.name_constraints = Some(NameConstraints {
                permitted_subtrees: subtrees(permitted),
                excluded_subtrees: subtrees(excluded),
            });
            let ca = params.self_signed(&KeyPair::generate().unwrap()).unwrap();
            may_issue_peer_host(ca.der())
        };
        assert!(may_issue(&[], &[]) && may_issue(&["example.com", "invalid"], &["example.org"]));
        assert!(!may_issue(&["example.com", "localhost"], &[]) && !may_issue(&[], &["invalid"]));
    }
}

//! Every revocation that a port has seen, so that a wrong or outdated list takes none back.
//!
//! Its file has a line for each signer of lists. The words are hexadecimal:
//!
//! ```text
//!   NAME KEY SERIAL SERIAL ...
//! ```

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::{self, ErrorKind, Write},
    os::unix::fs::OpenOptionsExt,
    path::Path,
};

use x509_parser::prelude::{FromDer, X509Certificate, X509Name};

use crate::name::Name;

/// The CA that has signed a revocation list.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Signer {
    /// The issuer of the list, in DER.
    pub name: Vec<u8>,
    /// The public key. It is empty if the signer is not in the CA file, as an intermediate may not be.
    pub key: Vec<u8>,
}

impl Signer {
    pub(super) fn issuer(&self) -> Option<X509Name<'_>> {
        X509Name::from_der(&self.name).ok().map(|(_, name)| name)
    }

    /// Returns whether the signer is one of `cas`.
    pub(super) fn is_among(&self, cas: &[X509Certificate<'_>]) -> bool {
        cas.iter().any(|ca| key_of(ca) == self.key)
    }

    /// Returns whether only CAs with other keys have the signer's name. They may use its serial numbers again.
    pub(super) fn is_replaced(&self, cas: &[X509Certificate<'_>]) -> bool {
        let has_namesake = |name| cas.iter().any(|ca| has_name(ca, &name));
        !self.key.is_empty() && !self.is_among(cas) && self.issuer().is_some_and(has_namesake)
    }
}

pub(super) fn key_of<'a>(ca: &'a X509Certificate<'_>) -> &'a [u8] {
    &ca.public_key().subject_public_key.data
}

/// Returns whether a list of this issuer applies to the certificates of a CA.
pub(super) fn has_name(ca: &X509Certificate<'_>, issuer: &X509Name<'_>) -> bool {
    Name::of(ca.subject())
        .in_lists()
        .contains(&Name::of(issuer))
}

/// Revoked serial numbers by their signer. No set is empty, and none ever shrinks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Kept(BTreeMap<Signer, BTreeSet<Vec<u8>>>);

impl Kept {
    /// Adds revocations, and returns whether any was new.
    pub(super) fn add(
        &mut self,
        signer: &Signer,
        serials: impl IntoIterator<Item = Vec<u8>>,
    ) -> bool {
        let mut serials = serials.into_iter().peekable();
        if serials.peek().is_none() {
            return false;
        }
        let known = self.0.entry(signer.clone()).or_default();
        let count = known.len();
        known.extend(serials);
        known.len() > count
    }

    /// Adds all revocations of `other`, and returns whether any was new.
    pub(super) fn merge(&mut self, other: Self) -> bool {
        let mut has_grown = false;
        for (signer, serials) in other.0 {
            has_grown |= self.add(&signer, serials);
        }
        has_grown
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&Signer, &BTreeSet<Vec<u8>>)> {
        self.0.iter()
    }

    /// Reads a file, which may be missing. A damaged word is skipped, because the lists usually have it too.
    pub(super) fn read(path: &Path) -> io::Result<Self> {
        let bytes = match fs::read(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            read => read?,
        };
        let mut kept = Self::default();
        for line in bytes.split(|byte| *byte == b'\n') {
            let mut words = line.split(|byte| *byte == b' ').map(from_hex);
            if let (Some(Some(name)), Some(key)) = (words.next(), words.next()) {
                let key = key.unwrap_or_default();
                kept.add(&Signer { name, key }, words.flatten());
            }
        }
        Ok(kept)
    }

    /// Replaces a file, atomically and durably.
    pub(super) fn write(&self, path: &Path) -> io::Result<()> {
        let mut text = String::new();
        for (signer, serials) in &self.0 {
            let words = [&signer.name, &signer.key].into_iter().chain(serials);
            text += &Vec::from_iter(words.map(|word| to_hex(word))).join(" ");
            text.push('\n');
        }
        let unfinished = path.with_extension("new");
        let mut options = fs::File::options();
        let options = options.write(true).create(true).truncate(true).mode(0o600);
        let mut file = options.open(&unfinished)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(&unfinished, path)?;
        fs::File::open(path.with_file_name("."))?.sync_all()
    }
}

/// Writes bytes as `openssl x509 -serial` does.
pub(crate) fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02X}")).collect()
}

fn from_hex(word: &[u8]) -> Option<Vec<u8>> {
    let byte = |digits| u8::from_str_radix(str::from_utf8(digits).ok()?, 16).ok();
    word.chunks(2).map(byte).collect()
}

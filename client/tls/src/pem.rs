//! Reads PEM files, and tolerates text around the blocks, CRLF line ends and indentation.
//!
//! An error names the cause and never quotes the file, because it may hold a key.

use std::{fs::File, io::Read, path::Path};

use rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, PrivateKeyDer,
    pem::{Error, PemObject},
};

/// The maximum size of a file. A system's CA bundle has about 220 KiB.
const FILE_BYTES_MAX: u64 = 4 << 20;
/// The tag with which every DER file starts.
const DER_SEQUENCE: u8 = 0x30;

/// Reads a PEM file, and removes indentation, blank lines and carriage returns.
pub(crate) fn read(path: &Path) -> Result<String, String> {
    clean(&read_bytes(path)?)
}

pub(crate) fn read_bytes(path: &Path) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let file = File::open(path).map_err(|error| error.to_string())?;
    let read = file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes);
    if read.map_err(|error| error.to_string())? as u64 > FILE_BYTES_MAX {
        return Err("is larger than 4 MiB, which is the limit for a TLS file".to_owned());
    }
    Ok(bytes)
}

pub(crate) fn clean(bytes: &[u8]) -> Result<String, String> {
    match bytes {
        [DER_SEQUENCE, 0x81..=0x83, ..] => {
            Err("is binary (DER or PKCS#12); convert it to PEM with openssl".to_owned())
        }
        _ => {
            let text = holdfast_text::decode(bytes);
            // `cat` puts two blocks on one line if the first file lacks its final line break, so split them.
            let text = text.lossy().replace("-----BEGIN", "\n-----BEGIN");
            let lines = text.split(['\r', '\n']).map(str::trim);
            let lines = lines.filter(|line| !line.is_empty());
            Ok(lines.flat_map(|line| [line, "\n"]).collect())
        }
    }
}

/// Parses all certificates in a PEM text, in order.
pub(crate) fn certificates(text: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(text.as_bytes()).collect();
    match found {
        Ok(found) if found.is_empty() => Err(missing("certificate", text)),
        found => found.map_err(damaged),
    }
}

/// Returns the revocation lists of a file in PEM or DER format. In the result, one DER encoding follows the other.
pub(crate) fn revocation_lists(bytes: &[u8]) -> Result<Vec<u8>, String> {
    if bytes.first() == Some(&DER_SEQUENCE) && str::from_utf8(bytes).is_err() {
        return Ok(bytes.to_vec());
    }
    let (text, mut all) = (clean(bytes)?, Vec::new());
    for list in CertificateRevocationListDer::pem_slice_iter(text.as_bytes()) {
        all.extend_from_slice(&list.map_err(damaged)?);
    }
    if all.is_empty() {
        return Err(missing("revocation list", &text));
    }
    Ok(all)
}

/// Parses the first private key in a PEM text: PKCS#8, PKCS#1 or SEC1.
pub(crate) fn key(text: &str) -> Result<PrivateKeyDer<'static>, String> {
    if text.contains("BEGIN ENCRYPTED PRIVATE KEY") || text.contains("Proc-Type: 4,ENCRYPTED") {
        return Err("the key is encrypted; remove its password with `openssl pkey`".to_owned());
    }
    PrivateKeyDer::from_pem_slice(text.as_bytes()).map_err(|error| match error {
        Error::NoItemsFound => missing("private key", text),
        error => damaged(error),
    })
}

fn missing(wanted: &str, text: &str) -> String {
    let others = [
        ("BEGIN CERTIFICATE REQUEST", "a certificate request"),
        ("BEGIN CERTIFICATE", "a certificate"),
        ("BEGIN OPENSSH", "an SSH key"),
        ("PRIVATE KEY", "a private key"),
        ("PUBLIC KEY", "a public key"),
    ];
    match others.iter().find(|(label, _)| text.contains(label)) {
        Some((_, found)) => format!("has {found}, but no {wanted}"),
        None if text.contains('\0') => holdfast_text::NotText::CAUSE.to_owned(),
        None if text.is_empty() => "is empty".to_owned(),
        None => format!("has no {wanted} in PEM format"),
    }
}

fn damaged(error: Error) -> String {
    match error {
        Error::MissingSectionEnd { .. } => "is cut short: a block has no END line",
        _ => "has a damaged PEM block",
    }
    .to_owned()
}

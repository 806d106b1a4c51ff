//! Errors of TLS files and handshakes, with messages that tell the user what to change.

use std::{
    io,
    path::{Path, PathBuf},
};

use rustls::{AlertDescription, CertificateError, Error};

/// A certificate, key or CA file that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {why}", path.display())]
pub struct FileError {
    /// The path of the unusable file.
    pub path: PathBuf,
    /// Why the file cannot be used.
    pub why: String,
}

impl FileError {
    pub(crate) fn new(path: &Path, why: impl ToString) -> Self {
        Self {
            path: path.to_owned(),
            why: why.to_string(),
        }
    }
}

/// Explains why the CAs in a file refuse a certificate. The text contains no current time, so that a repeated error is
/// logged only once.
pub(crate) fn explain_refusal(error: &Error) -> String {
    let Error::InvalidCertificate(error) = error else {
        return error.to_string();
    };
    let why = match error {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => {
            "it is not from a CA in that file"
        }
        CertificateError::Expired => "its CA has expired or is not valid yet",
        CertificateError::ExpiredContext { .. } => "it has expired",
        CertificateError::NotValidYetContext { .. } => "it is not valid yet",
        CertificateError::InvalidPurposeContext { .. } => {
            "it must allow both server and client authentication"
        }
        other => return other.to_string(),
    };
    why.to_owned()
}

/// Explains why a TLS connection failed. Returns `None` if the error is not a TLS error.
pub fn explain(error: &io::Error) -> Option<String> {
    let error = error.get_ref()?.downcast_ref::<Error>()?;
    let why = match error {
        Error::NoCertificatesPresented => "it sent no certificate",
        Error::InvalidCertificate(
            CertificateError::UnknownIssuer | CertificateError::BadSignature,
        ) => "its certificate is not from a trusted CA",
        Error::InvalidCertificate(CertificateError::Expired) => {
            "the CA of its certificate has expired or is not valid yet"
        }
        Error::InvalidMessage(_) => "it does not speak TLS",
        Error::AlertReceived(AlertDescription::CertificateRequired) => {
            "it requires a client certificate"
        }
        Error::AlertReceived(AlertDescription::UnknownCA | AlertDescription::DecryptError) => {
            "it does not trust the CA of our certificate"
        }
        Error::AlertReceived(AlertDescription::CertificateExpired) => {
            "by its clock, our certificate has expired or is not valid yet, or the same is true of our CA"
        }
        other => return Some(other.to_string()),
    };
    Some(why.to_owned())
}

//! Errors of files and of handshakes, in words that say what to change.

use std::{
    io,
    path::{Path, PathBuf},
};

use rustls::{AlertDescription, CertificateError, Error};

/// A certificate, key or CA file that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}: {why}", path.display())]
pub struct FileError {
    /// The file.
    pub path: PathBuf,
    /// What is wrong with it.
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

/// Says why the CAs in a file refuse a certificate. The text does not change with the time, so it is logged once.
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

/// Says why TLS failed. `None` if the error is not one of TLS.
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
            "by its clock, our certificate has expired or is not valid yet, or its CA"
        }
        other => return Some(other.to_string()),
    };
    Some(why.to_owned())
}

//! Verifies that a certificate is from a trusted CA, and is not revoked.
//!
//! ```text
//!   certificate ─┬─ version 3, and no CA ──▶ webpki ───────────────────────┬─▶ revocation lists
//!                │                             │ a form that webpki lacks  │
//!                └─ version 1, or CA:TRUE ─────┴─▶ fallback ───────────────┘
//! ```
//!
//! rustls lets every certificate in a CA file sign, at any time. Here, as in etcd, the limits of such a CA count too
//! (`issuers.rs`).
//!
//! A node may reach a peer through a tunnel, so the host in the URL does not identify the peer. For such a connection,
//! the caller checks instead that the certificate belongs to the expected member.

mod fallback;
mod issuers;

use std::{cell::Cell, sync::Arc};

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{
        ParsedCertificate, WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};
use webpki::{EndEntityCert, KeyUsage, VerifiedPath};
use x509_parser::prelude::{X509Certificate, X509Version};

use crate::{
    algorithms::{
        PROVIDER, algorithms, supports_key, supports_signature, verify_tls12_signature,
        verify_tls13_signature,
    },
    certificate::{Certificate, common_name, parse_whole, signing_usage},
    error::{KEYS, other, unsupported},
    revocation::Revocations,
};

/// The extended key usage that a certificate must allow.
#[derive(Clone, Copy)]
pub(crate) enum Purpose {
    Client,
    Server,
}

/// The trusted CAs.
///
/// - `certificates` has the order of `roots`. It is empty for the CAs of the system, whose limits are not checked.
#[derive(Debug)]
pub(crate) struct Authorities {
    roots: Arc<RootCertStore>,
    subjects: Vec<DistinguishedName>,
    pub(crate) certificates: Vec<Certificate>,
    revocations: Option<Arc<Revocations>>,
}

impl Authorities {
    pub(crate) fn new(
        roots: RootCertStore,
        certificates: Vec<Certificate>,
        revocations: Option<Arc<Revocations>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            subjects: roots.subjects(),
            roots: Arc::new(roots),
            certificates,
            revocations,
        })
    }

    /// Verifies a chain, and that no certificate of it is revoked.
    fn verify(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), Error> {
        self.verify_chain(certificate, intermediates, purpose, now)?;
        let mut chain = [certificate].into_iter().chain(intermediates);
        match &self.revocations {
            Some(lists) => chain.try_for_each(|link| lists.check(link)),
            None => Ok(()),
        }
    }

    /// Verifies a chain, but neither its host names nor its revocation.
    pub(crate) fn verify_chain(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), Error> {
        let parsed = parse_whole(certificate);
        if let Some(error) = parsed.as_ref().and_then(unsupported_key) {
            return Err(error);
        }
        let may_sign = |der: &&CertificateDer<'_>| {
            let parsed = parse_whole(der);
            parsed.is_none_or(|it| {
                it.version() == X509Version::V3 && signing_usage(&it) != Some(false)
            })
        };
        let signers: Vec<_> = intermediates.iter().filter(may_sign).cloned().collect();
        let verified = match parsed {
            Some(parsed) => self.verify_by_form(certificate, &parsed, &signers, purpose, now),
            None => self.verify_with_webpki(certificate, &signers, purpose, now),
        };
        verified.map_err(|error| {
            let cause = self.unsupported_link(certificate, intermediates, &error);
            cause.unwrap_or(error)
        })
    }

    /// Verifies a chain with webpki, or with the fallback verifier if webpki does not support such a chain.
    fn verify_by_form(
        &self,
        certificate: &CertificateDer<'_>,
        parsed: &X509Certificate<'_>,
        signers: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), Error> {
        if parsed.version() == X509Version::V3 {
            if fallback::has_critical_policies(parsed) {
                return Err(unsupported(
                    "the certificate has critical certificate policies, which are supported only in a CA",
                ));
            }
            // Let webpki parse a version 3 certificate first, because it is stricter than the fallback's parser.
            ParsedCertificate::try_from(certificate)?;
        }
        let parsed_signers = || Vec::from_iter(signers.iter().filter_map(|der| parse_whole(der)));
        let with_fallback = || {
            fallback::verify(
                parsed,
                parsed_signers(),
                self.parsed().collect(),
                purpose,
                now,
            )
        };
        if fallback::is_needed_for_holder(parsed) {
            return with_fallback();
        }
        let Err(of_webpki) = self.verify_with_webpki(certificate, signers, purpose, now) else {
            return Ok(());
        };
        let mut candidates = vec![parsed.clone()];
        candidates.extend(parsed_signers());
        candidates.extend(self.parsed());
        if !fallback::is_needed_for(&Vec::from_iter(&candidates)) {
            return Err(of_webpki);
        }
        // webpki rejects an intermediate with the extended key usage "any", so its error would hide the real cause.
        if parsed_signers().iter().any(fallback::has_any_usage) {
            return with_fallback();
        }
        with_fallback().map_err(|error| match error {
            // The fallback has found no chain at all, so webpki's error is more precise.
            Error::InvalidCertificate(CertificateError::UnknownIssuer) => of_webpki,
            error => error,
        })
    }

    pub(crate) fn parsed(&self) -> impl Iterator<Item = X509Certificate<'_>> {
        let cas = self.certificates.iter();
        cas.filter_map(|ca| parse_whole(&ca.der))
    }

    fn verify_with_webpki(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), Error> {
        let roots = &self.roots;
        match purpose {
            Purpose::Server => {
                let (parsed, all) = (ParsedCertificate::try_from(certificate)?, algorithms().all);
                verify_server_cert_signed_by_trust_anchor(&parsed, roots, intermediates, now, all)?;
            }
            Purpose::Client => {
                let verifier =
                    WebPkiClientVerifier::builder_with_provider(roots.clone(), PROVIDER.clone());
                // Building the verifier fails only if there is no CA.
                let verifier = verifier.build();
                let verifier = verifier.map_err(|_| CertificateError::UnknownIssuer)?;
                verifier.verify_client_cert(certificate, intermediates, now)?;
            }
        }
        if self.certificates.is_empty() {
            return Ok(());
        }
        self.check_issuers(certificate, intermediates, purpose, now)
    }

    /// Checks that one of the chains that webpki accepts is within the limits of its CAs.
    fn check_issuers(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        purpose: Purpose,
        now: UnixTime,
    ) -> Result<(), Error> {
        let check = |chain: &[&CertificateDer<'_>]| {
            let chain: Option<Vec<_>> = chain.iter().map(|der| parse_whole(der)).collect();
            let chain = chain.ok_or(CertificateError::BadEncoding)?;
            issuers::check(&Vec::from_iter(&chain), purpose, now)
        };
        let holder = EndEntityCert::try_from(certificate).map_err(other)?;
        let cas = || self.roots.roots.iter().zip(&self.certificates);
        // Usually only one chain is possible, and its signatures need not be verified again.
        let mut signers = cas().filter(|(root, _)| root.subject.as_ref() == holder.issuer());
        if let ([], Some((_, ca)), None) = (intermediates, signers.next(), signers.next()) {
            return check(&[certificate, &ca.der]);
        }
        let refusal = Cell::new(None);
        let check_path = |path: &VerifiedPath<'_>| {
            let trusted = cas().find(|(root, _)| std::ptr::eq(*root, path.anchor()));
            let (_, trusted) = trusted.expect("webpki has taken the anchor from this list");
            let between = Vec::from_iter(path.intermediate_certificates().map(|it| it.der()));
            let chain = [certificate].into_iter().chain(&between);
            check(&Vec::from_iter(chain.chain([&trusted.der]))).map_err(|error| {
                refusal.set(Some(error));
                // With this error, webpki goes on to the next chain.
                webpki::Error::UnknownIssuer
            })
        };
        let usage = match purpose {
            Purpose::Client => KeyUsage::client_auth(),
            Purpose::Server => KeyUsage::server_auth(),
        };
        let (all, roots) = (algorithms().all, &self.roots.roots);
        let found = holder.verify_for_usage(
            all,
            roots,
            intermediates,
            now,
            usage,
            None,
            Some(&check_path),
        );
        found
            .map(drop)
            .map_err(|error| refusal.take().unwrap_or_else(|| other(error)))
    }

    /// Returns a more precise error if no chain was found because an algorithm or an issuer is unsupported.
    fn unsupported_link(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        error: &Error,
    ) -> Option<Error> {
        let Error::InvalidCertificate(
            CertificateError::UnknownIssuer
            | CertificateError::BadSignature
            | CertificateError::UnsupportedSignatureAlgorithmContext { .. }
            | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
        ) = error
        else {
            return None;
        };
        let chain = [certificate].into_iter().chain(intermediates);
        let chain: Vec<_> = chain.filter_map(|der| parse_whole(der)).collect();
        let has_issued =
            |ca: &X509Certificate<'_>| chain.iter().any(|it| it.issuer() == ca.subject());
        let cas: Vec<_> = self.parsed().filter(has_issued).collect();
        // If no trusted CA has issued any certificate of the chain, that is the real cause.
        cas.first()?;
        let of_key = chain.iter().chain(&cas).find_map(unsupported_key);
        let mut issued = chain.iter().enumerate();
        of_key.or_else(|| {
            issued.find_map(|(at, link)| {
                let problem = if link.issuer() == link.subject() {
                    return None;
                } else if !supports_signature(&link.signature_algorithm) {
                    "has an unsupported signature, such as one with SHA-1"
                } else if at > 0 && (!link.is_ca() || signing_usage(link) == Some(false)) {
                    "is an intermediate, but may not sign certificates"
                } else if fallback::has_unknown_critical_extension(link) {
                    "has an unknown critical extension"
                } else {
                    return None;
                };
                let name = common_name(link);
                Some(unsupported(format!(
                    "the certificate of {name:?} {problem}"
                )))
            })
        })
    }
}

/// Returns an error if the key of a certificate is of an unsupported kind or size.
pub(crate) fn unsupported_key(certificate: &X509Certificate<'_>) -> Option<Error> {
    let name = common_name(certificate);
    let is_supported = supports_key(certificate.public_key());
    (!is_supported).then(|| unsupported(format!("the key of {name:?} is not {KEYS}")))
}

impl ClientCertVerifier for Authorities {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify(certificate, intermediates, Purpose::Client, now)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}

/// What a client verifies of a server's certificate. The server must always prove that it has the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verifies {
    /// The certificate is from a trusted CA, and is valid for the host in the URL.
    IssuerAndHost,
    Issuer,
    Nothing,
}

#[derive(Debug)]
pub(crate) struct ServerVerifier {
    pub(crate) authorities: Arc<Authorities>,
    pub(crate) verifies: Verifies,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.verifies != Verifies::Nothing {
            self.authorities
                .verify(certificate, intermediates, Purpose::Server, now)?;
        }
        if self.verifies == Verifies::IssuerAndHost {
            // The chain is valid, so rustls can fail to parse the certificate only because of its X.509 version.
            let parsed = ParsedCertificate::try_from(certificate)
                .map_err(|_| unsupported("the certificate is of version 1, so it has no host"))?;
            verify_server_name(&parsed, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}

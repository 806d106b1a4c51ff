//! Verifies that a certificate is from a trusted CA.
//!
//! rustls ignores the validity period of a CA. Here, as in etcd, a CA is trusted only while its own certificate is
//! valid.
//!
//! A node may reach a peer through a tunnel, so the host in the URL does not identify the peer. For such a connection,
//! the caller checks instead that the certificate belongs to the expected member.

use std::{
    sync::{Arc, LazyLock},
    time::{Duration, SystemTime},
};

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
    client::{
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_cert_signed_by_trust_anchor, verify_server_name,
    },
    crypto::{
        CryptoProvider, WebPkiSupportedAlgorithms, ring, verify_tls12_signature,
        verify_tls13_signature,
    },
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::{
        ParsedCertificate, WebPkiClientVerifier,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
};

use crate::certificate::Certificate;

#[allow(deprecated, reason = "the other provider needs a much longer build")]
pub(crate) static PROVIDER: LazyLock<Arc<CryptoProvider>> =
    LazyLock::new(|| Arc::new(ring::default_provider()));

fn algorithms() -> &'static WebPkiSupportedAlgorithms {
    &PROVIDER.signature_verification_algorithms
}

/// The trusted CAs.
///
/// - `certificates` has the order of `roots`. It is empty for the CAs of the system, whose dates are not checked.
#[derive(Debug)]
pub(crate) struct Authorities {
    roots: Arc<RootCertStore>,
    subjects: Vec<DistinguishedName>,
    pub(crate) certificates: Vec<Certificate>,
}

impl Authorities {
    pub(crate) fn new(roots: RootCertStore, certificates: Vec<Certificate>) -> Arc<Self> {
        Arc::new(Self {
            subjects: roots.subjects(),
            roots: Arc::new(roots),
            certificates,
        })
    }

    /// Verifies the chain of a server, but not its names.
    pub(crate) fn verify_server_chain(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        self.with_valid_roots(now, |roots| {
            let algorithms = algorithms().all;
            verify_server_cert_signed_by_trust_anchor(
                &parsed,
                &roots,
                intermediates,
                now,
                algorithms,
            )
        })
    }

    /// Fails with `Expired` if `verify` succeeds only with a CA that is not valid at `now`.
    fn with_valid_roots<T>(
        &self,
        now: UnixTime,
        verify: impl Fn(Arc<RootCertStore>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let verified = verify(self.roots.clone())?;
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(now.as_secs());
        if self.certificates.iter().all(|ca| ca.is_valid_at(now)) {
            return Ok(verified);
        }
        let roots = self.roots.roots.iter().zip(&self.certificates);
        let valid = roots.filter(|(_, ca)| ca.is_valid_at(now));
        let roots = valid.map(|(root, _)| root.clone()).collect();
        verify(Arc::new(RootCertStore { roots })).map_err(|_| CertificateError::Expired.into())
    }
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
        self.with_valid_roots(now, |roots| {
            let verifier = WebPkiClientVerifier::builder_with_provider(roots, PROVIDER.clone());
            // Building the verifier fails only if there is no CA.
            let verifier = verifier.build();
            let verifier = verifier.map_err(|_| CertificateError::UnknownIssuer)?;
            verifier.verify_client_cert(certificate, intermediates, now)
        })
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, algorithms())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}

#[derive(Debug)]
pub(crate) struct ServerVerifier {
    pub(crate) authorities: Arc<Authorities>,
    /// Whether the certificate must be valid for the host in the URL.
    pub(crate) checks_host: bool,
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
        self.authorities
            .verify_server_chain(certificate, intermediates, now)?;
        if self.checks_host {
            verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signature, algorithms())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signature, algorithms())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        algorithms().supported_schemes()
    }
}

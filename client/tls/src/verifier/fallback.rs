//! Verifies the chain of a certificate that etcd accepts and webpki does not: one of version 1, or one with `CA:TRUE`.
//!
//! x509-validator builds the chain, and checks dates, usages and constraints. Its defaults would accept too much, so:
//!
//! - The caller passes only intermediates of version 3. The library takes any certificate of version 1 for a CA.
//! - The number of signatures is bounded, which bounds the search.
//! - A chain is refused if it has excluded DNS names to check. The library does not match all names against them.
//! - A CA with a key usage must have the usage to sign certificates.

use std::{
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use rustls::{CertificateError, Error, pki_types::UnixTime};
use x509_parser::{
    asn1_rs::Oid,
    oid_registry::OID_X509_EXT_SUBJECT_ALT_NAME,
    prelude::{AlgorithmIdentifier, GeneralName, SubjectPublicKeyInfo, X509Certificate},
};
use x509_validator::{
    CertificateExt, CryptoError, EkuPolicy, ExpiryPolicy, NameConstraintsPolicy,
    PolicyEvaluationResult, PolicyFailureReason, RFC5280Policy, SignatureVerifier,
    ValidationPolicy, Validator, unverified_chain::UnverifiedCertificateChain as Chain,
};

use super::Purpose;
use crate::{
    algorithms,
    certificate::signing_usage,
    error::{other, unsupported},
};

/// The signatures that one search may verify. webpki and Go have the same bound.
const SIGNATURES_MAX: usize = 100;

/// Verifies that a certificate is one of `cas`, or has a chain to one of them. Host names are not checked.
pub(super) fn verify<'a>(
    certificate: &X509Certificate<'a>,
    intermediates: Vec<X509Certificate<'a>>,
    cas: Vec<X509Certificate<'a>>,
    purpose: Purpose,
    now: UnixTime,
) -> Result<(), Error> {
    if certificate.signature_algorithm != certificate.signature {
        return Err(CertificateError::BadEncoding.into());
    }
    let (policy, signatures) = (Policy { purpose, now }, Signatures::default());
    let cas = cas.into_iter().collect();
    let validator = Validator::with_policy_and_backend(cas, policy, &signatures);
    let intermediates = intermediates.into_iter().collect();
    let Err(failures) = validator.validate(certificate, &intermediates) else {
        return Ok(());
    };
    if signatures.asked.load(Ordering::Relaxed) > SIGNATURES_MAX {
        return Err(other(webpki::Error::MaximumSignatureChecksExceeded));
    }
    Err(match failures.first().map(|it| policy.judge(&it.chain)) {
        None => CertificateError::UnknownIssuer.into(),
        Some(Err(error)) => error,
        // The chain passes all checks of the policy, so the library can only have refused a critical extension.
        Some(Ok(())) => CertificateError::UnhandledCriticalExtension.into(),
    })
}

#[derive(Clone, Copy)]
struct Policy {
    purpose: Purpose,
    now: UnixTime,
}

impl Policy {
    fn seconds(self) -> i64 {
        self.now.as_secs().try_into().unwrap_or(i64::MAX)
    }

    fn usage(self) -> EkuPolicy {
        match self.purpose {
            Purpose::Client => EkuPolicy::client_auth(),
            Purpose::Server => EkuPolicy::server_auth(),
        }
    }

    /// Checks a chain against the policies of x509-validator one by one, so that the error names the cause.
    fn judge(self, chain: &Chain<'_>) -> Result<(), Error> {
        let fails = |it: &dyn ValidationPolicy| it.chain_meets_policy_requirements(chain).is_err();
        let mut issuers = chain.iter().skip(1);
        if fails(&ExpiryPolicy::new(self.seconds())) {
            Err(self.expiry(chain.leaf()).into())
        } else if fails(&self.usage()) {
            Err(CertificateError::InvalidPurpose.into())
        } else if fails(&NameConstraintsPolicy) {
            Err(other(webpki::Error::NameConstraintViolation))
        } else if has_excluded_names_to_check(chain) {
            Err(unsupported(
                "the certificate is of version 1 or has CA:TRUE, and its CA excludes DNS names",
            ))
        } else if fails(&RFC5280Policy::new(self.seconds()))
            || issuers.any(|it| signing_usage(it) == Some(false))
        {
            Err(other(webpki::Error::EndEntityUsedAsCa))
        } else {
            Ok(())
        }
    }

    /// Returns the error for a chain in which some certificate is not valid now.
    fn expiry(self, first: &X509Certificate<'_>) -> CertificateError {
        let (time, dates) = (self.now, first.validity());
        let [not_before, not_after] = [dates.not_before, dates.not_after].map(|date| {
            let seconds = date.timestamp().try_into().unwrap_or(0);
            UnixTime::since_unix_epoch(Duration::from_secs(seconds))
        });
        if time > not_after {
            CertificateError::ExpiredContext { time, not_after }
        } else if time < not_before {
            CertificateError::NotValidYetContext { time, not_before }
        } else {
            CertificateError::Expired
        }
    }
}

fn has_excluded_names_to_check(chain: &Chain<'_>) -> bool {
    let is_dns = |name: &GeneralName<'_>| matches!(name, GeneralName::DNSName(_));
    let mut has_names = false;
    chain.iter().any(|link| {
        let constraints = link.name_constraints().ok().flatten();
        let excluded = constraints.and_then(|it| it.value.excluded_subtrees.as_ref());
        let applies = has_names && excluded.is_some_and(|it| it.iter().any(|it| is_dns(&it.base)));
        has_names |= link.subject_alternative_names().iter().any(is_dns);
        applies
    })
}

impl ValidationPolicy for Policy {
    fn verifying_critical_extensions(&self) -> Vec<Oid<'static>> {
        let mut known = RFC5280Policy::new(self.seconds()).verifying_critical_extensions();
        known.extend(self.usage().verifying_critical_extensions());
        // The caller checks the names.
        known.push(OID_X509_EXT_SUBJECT_ALT_NAME);
        known
    }

    fn chain_meets_policy_requirements(&self, chain: &Chain<'_>) -> PolicyEvaluationResult {
        let judged = self.judge(chain);
        judged.map_err(|error| PolicyFailureReason::new(error.to_string()))
    }
}

/// Verifies signatures with the algorithms that webpki uses. After [`SIGNATURES_MAX`] calls, every signature fails.
#[derive(Debug, Default)]
struct Signatures {
    asked: AtomicUsize,
}

impl SignatureVerifier for Signatures {
    fn verify_signature(
        &self,
        algorithm: &AlgorithmIdentifier<'_>,
        key: &SubjectPublicKeyInfo<'_>,
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), CryptoError> {
        let is_valid = self.asked.fetch_add(1, Ordering::Relaxed) < SIGNATURES_MAX
            && algorithms::is_signed(algorithm, key, message, signature) == Some(true);
        is_valid
            .then_some(())
            .ok_or(CryptoError::VerificationFailed)
    }
}

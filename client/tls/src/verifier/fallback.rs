//! Verifies the chains that etcd accepts and webpki does not. [`is_needed_for`] lists their forms.
//!
//! x509-validator builds the chain, and checks dates, usages and constraints. Its defaults would accept too much, so:
//!
//! - The caller passes only intermediates of version 3. The library takes any certificate of version 1 for a CA.
//! - The number of signatures is bounded, which bounds the search.
//! - A chain is refused if it has excluded DNS names or URIs to check. The library does not match all names against them.
//! - A chain that webpki supports is refused, so that an added needless intermediate cannot bypass webpki's refusal.
//! - A CA with a key usage must have the usage to sign certificates.
//!
//! Neither library verifies constraints on email addresses or directory names. A refusal names that cause.

use std::{
    collections::HashSet,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use rustls::{CertificateError, Error, pki_types::UnixTime};
use x509_parser::{
    asn1_rs::Oid,
    oid_registry::{
        OID_X509_EXT_CERTIFICATE_POLICIES, OID_X509_EXT_EXTENDED_KEY_USAGE,
        OID_X509_EXT_INHIBIT_ANY_POLICY, OID_X509_EXT_POLICY_CONSTRAINTS,
        OID_X509_EXT_POLICY_MAPPINGS, OID_X509_EXT_SUBJECT_ALT_NAME,
    },
    prelude::{
        AlgorithmIdentifier, GeneralName, SubjectPublicKeyInfo, X509Certificate, X509Version,
    },
};
use x509_validator::{
    CertificateExt, CryptoError, EkuPolicy, ExpiryPolicy, NameConstraintsPolicy,
    PolicyEvaluationResult, PolicyFailureReason, RFC5280Policy, SignatureVerifier,
    ValidationPolicy, Validator,
    rfc5280::{CertificateRole, eku_oids},
    unverified_chain::UnverifiedCertificateChain as Chain,
};

use super::Purpose;
use crate::{
    algorithms,
    certificate::{common_name, signing_usage},
    error::{other, unsupported},
};

/// The most signatures that one search for a chain may verify. webpki and Go have the same limit.
const SIGNATURES_MAX: usize = 100;
/// webpki refuses these extensions if they are critical.
const POLICY_EXTENSIONS: [Oid<'static>; 4] = [
    OID_X509_EXT_CERTIFICATE_POLICIES,
    OID_X509_EXT_POLICY_CONSTRAINTS,
    OID_X509_EXT_POLICY_MAPPINGS,
    OID_X509_EXT_INHIBIT_ANY_POLICY,
];

/// Returns whether webpki refuses this certificate as a leaf in any chain: it is not of version 3, or it is a CA.
pub(super) fn is_needed_for_holder(certificate: &X509Certificate<'_>) -> bool {
    certificate.version() != X509Version::V3 || certificate.is_ca()
}

/// Returns whether a certificate and its issuers have a form that webpki cannot verify.
pub(super) fn is_needed_for(chain: &[&X509Certificate<'_>]) -> bool {
    let [holder, issuers @ ..] = chain else {
        return false;
    };
    let kinds: HashSet<_> = chain.iter().flat_map(|link| names(link)).collect();
    let is_beyond_webpki = |constraint: &Kind| match constraint {
        Kind::Dns | Kind::Ip => false,
        // A constraint on directory names always applies, because every certificate's subject is such a name.
        Kind::Directory => true,
        Kind::Uri | Kind::Email | Kind::Other => kinds.contains(constraint),
    };
    is_needed_for_holder(holder)
        || issuers.iter().any(|issuer| {
            has_critical_policies(issuer)
                || has_any_usage(issuer)
                || constraints(issuer).iter().any(is_beyond_webpki)
        })
}

pub(super) fn has_critical_policies(certificate: &X509Certificate<'_>) -> bool {
    let mut extensions = certificate.iter_extensions();
    extensions.any(|it| it.critical && POLICY_EXTENSIONS.contains(&it.oid))
}

pub(super) fn has_any_usage(certificate: &X509Certificate<'_>) -> bool {
    matches!(certificate.extended_key_usage(), Ok(Some(usage)) if usage.value.any)
}

/// A kind of name, such as DNS or URI, in a certificate or in a name constraint.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Kind {
    Dns,
    Ip,
    Uri,
    Email,
    Directory,
    Other,
}

impl Kind {
    fn of(name: &GeneralName<'_>) -> Self {
        match name {
            GeneralName::DNSName(_) => Self::Dns,
            GeneralName::IPAddress(_) => Self::Ip,
            GeneralName::URI(_) => Self::Uri,
            GeneralName::RFC822Name(_) => Self::Email,
            GeneralName::DirectoryName(_) => Self::Directory,
            _ => Self::Other,
        }
    }

    fn plural(self) -> &'static str {
        match self {
            Self::Dns => "DNS names",
            Self::Ip => "IP addresses",
            Self::Uri => "URIs",
            Self::Email => "email addresses",
            Self::Directory => "directory names",
            Self::Other => "other kinds of name",
        }
    }
}

/// Returns the kinds of a certificate's alternative names.
fn names(certificate: &X509Certificate<'_>) -> Vec<Kind> {
    let names = certificate.subject_alternative_names();
    names.iter().map(Kind::of).collect()
}

/// Returns the kinds of name that a CA permits or excludes.
fn constraints(ca: &X509Certificate<'_>) -> Vec<Kind> {
    let Ok(Some(constraints)) = ca.name_constraints() else {
        return Vec::new();
    };
    let permitted = constraints.value.permitted_subtrees.iter();
    let subtrees = permitted.chain(&constraints.value.excluded_subtrees);
    subtrees.flatten().map(|it| Kind::of(&it.base)).collect()
}

/// The extensions that may be critical.
fn known_extensions() -> Vec<Oid<'static>> {
    let mut known = RFC5280Policy::with_validity_check_disabled().verifying_critical_extensions();
    known.push(OID_X509_EXT_EXTENDED_KEY_USAGE);
    // The caller checks the subject alternative names.
    known.push(OID_X509_EXT_SUBJECT_ALT_NAME);
    // `issuers.rs` checks the policies.
    known.extend(POLICY_EXTENSIONS);
    known
}

pub(super) fn has_unknown_critical_extension(certificate: &X509Certificate<'_>) -> bool {
    let known = known_extensions();
    let mut extensions = certificate.iter_extensions();
    extensions.any(|it| it.critical && !known.contains(&it.oid))
}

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
    let mut chains = failures.iter().map(|failure| &failure.chain);
    let judged = chains.find(|chain| is_needed_for(&Vec::from_iter(chain.iter())));
    Err(match judged.map(|chain| policy.judge(chain)) {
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

    /// Returns the policies for the extended key usages of the holder and of its issuers.
    fn usages(self) -> [EkuPolicy; 2] {
        let purpose = match self.purpose {
            Purpose::Client => eku_oids::client_auth(),
            Purpose::Server => eku_oids::server_auth(),
        };
        let of_issuers = [purpose.clone(), eku_oids::any_extended_key_usage()];
        [
            EkuPolicy::new(purpose).applies_to(CertificateRole::EndEntity),
            EkuPolicy::key_purposes(of_issuers).applies_to(CertificateRole::Issuers),
        ]
    }

    /// Checks a chain against the policies of x509-validator one by one, so that the error names the cause.
    fn judge(self, chain: &Chain<'_>) -> Result<(), Error> {
        let fails = |it: &dyn ValidationPolicy| it.chain_meets_policy_requirements(chain).is_err();
        let mut issuers = chain.iter().skip(1);
        if !is_needed_for(&Vec::from_iter(chain.iter())) {
            // webpki supports this form of chain and has already refused it, so the fallback must refuse it too.
            Err(CertificateError::UnknownIssuer.into())
        } else if fails(&ExpiryPolicy::new(self.seconds())) {
            Err(self.expiry(chain.leaf()).into())
        } else if self.usages().iter().any(|usage| fails(usage)) {
            Err(CertificateError::InvalidPurpose.into())
        } else if fails(&NameConstraintsPolicy) {
            let cause = chain.iter().find_map(unsupported_constraint);
            Err(cause.unwrap_or_else(|| other(webpki::Error::NameConstraintViolation)))
        } else if let Some(names) = excluded_names_to_check(chain) {
            Err(unsupported(format!(
                "its CA excludes {names}, which cannot be verified for this form of certificate"
            )))
        } else if fails(&RFC5280Policy::new(self.seconds()))
            || issuers.any(|it| signing_usage(it) == Some(false))
        {
            Err(other(webpki::Error::EndEntityUsedAsCa))
        } else {
            super::issuers::check(&Vec::from_iter(chain.iter()), self.purpose, self.now)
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

/// Returns an error if a CA has a name constraint of a kind that the library does not verify.
fn unsupported_constraint(ca: &X509Certificate<'_>) -> Option<Error> {
    let is_verified = |kind: &Kind| matches!(kind, Kind::Dns | Kind::Ip | Kind::Uri);
    let kind = constraints(ca).into_iter().find(|it| !is_verified(it))?;
    let names = kind.plural();
    let ca = common_name(ca);
    Some(unsupported(format!(
        "the CA {ca:?} has name constraints on {names}, which are not supported"
    )))
}

/// Returns the kind of name, DNS or URI, if a CA excludes names of that kind and a certificate below the CA has one.
fn excluded_names_to_check(chain: &Chain<'_>) -> Option<&'static str> {
    let mut below = HashSet::new();
    for link in chain.iter() {
        let constraints = link.name_constraints().ok().flatten();
        let excluded = constraints.and_then(|it| it.value.excluded_subtrees.as_ref());
        for subtree in excluded.into_iter().flatten() {
            let kind = Kind::of(&subtree.base);
            if matches!(kind, Kind::Dns | Kind::Uri) && below.contains(&kind) {
                return Some(kind.plural());
            }
        }
        below.extend(names(link));
    }
    None
}

impl ValidationPolicy for Policy {
    fn verifying_critical_extensions(&self) -> Vec<Oid<'static>> {
        known_extensions()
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

//! What the CAs of a chain allow, as far as webpki does not check it.
//!
//! webpki reads only the name, the key and the name constraints of a CA in the CA file, and no policies. etcd applies
//! the other limits of such a CA too, and a company's CA file relies on that.

use rustls::{CertificateError, Error, pki_types::UnixTime};
use x509_parser::{
    asn1_rs::{Oid, oid},
    prelude::{ParsedExtension, X509Certificate, X509Version},
};

use super::Purpose;
use crate::{
    certificate::{common_name, signing_usage},
    error::{other, unsupported},
};

const ANY_POLICY: Oid<'static> = oid!(2.5.29.32.0);

/// Checks a chain whose signatures are valid. It leads from the holder to a CA in the CA file.
pub(super) fn check(
    chain: &[&X509Certificate<'_>],
    purpose: Purpose,
    now: UnixTime,
) -> Result<(), Error> {
    let [holder, intermediates @ .., trusted] = chain else {
        return Ok(());
    };
    // A self-signed certificate in the CA file is trusted as itself, even if it may sign no other.
    if holder.tbs_certificate.as_ref() == trusted.tbs_certificate.as_ref() {
        return Ok(());
    }
    let may_sign = trusted.is_ca() && signing_usage(trusted) != Some(false);
    if trusted.version() == X509Version::V3 && !may_sign {
        return Err(other(webpki::Error::EndEntityUsedAsCa));
    }
    let dates = trusted.validity();
    let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if !(dates.not_before.timestamp()..=dates.not_after.timestamp()).contains(&now) {
        return Err(CertificateError::Expired.into());
    }
    for (cas_below, ca) in chain[1..].iter().enumerate() {
        if let Some(limit) = broken_limit(ca, cas_below, purpose) {
            return Err(unsupported(format!("the CA {:?} {limit}", common_name(ca))));
        }
    }
    if lacks_required_policy(holder, intermediates) {
        return Err(unsupported(
            "the certificate lacks a policy that its CA requires",
        ));
    }
    Ok(())
}

/// Describes the limit of a CA that a chain breaks, which has this number of other CAs below it.
fn broken_limit(
    ca: &X509Certificate<'_>,
    cas_below: usize,
    purpose: Purpose,
) -> Option<&'static str> {
    use ParsedExtension as Parsed;
    ca.iter_extensions()
        .find_map(|extension| match (extension.parsed_extension(), purpose) {
            (Parsed::BasicConstraints(it), _) => it
                .path_len_constraint
                .filter(|cas_max| cas_below > *cas_max as usize)
                .map(|_| "allows fewer CAs below it than this chain has"),
            (Parsed::ExtendedKeyUsage(it), Purpose::Client) if !it.any && !it.client_auth => {
                Some("lacks the extended key usage client authentication")
            }
            (Parsed::ExtendedKeyUsage(it), Purpose::Server) if !it.any && !it.server_auth => {
                Some("lacks the extended key usage server authentication")
            }
            // These may be critical in etcd.
            (
                Parsed::ExtendedKeyUsage(_)
                | Parsed::KeyUsage(_)
                | Parsed::SubjectAlternativeName(_)
                | Parsed::NameConstraints(_)
                | Parsed::CRLDistributionPoints(_)
                | Parsed::CertificatePolicies(_)
                | Parsed::PolicyConstraints(_)
                | Parsed::PolicyMappings(_)
                | Parsed::InhibitAnyPolicy(_),
                _,
            ) => None,
            _ => extension
                .critical
                .then_some("has an unknown critical extension"),
        })
}

/// Returns whether an intermediate requires a policy, and none is valid for the whole chain (RFC 5280, 6.1). As in
/// etcd, any policy will do, and the CA in the CA file does not count.
fn lacks_required_policy(
    holder: &X509Certificate<'_>,
    intermediates: &[&X509Certificate<'_>],
) -> bool {
    // The policies that the next certificate may continue.
    let mut valid = vec![ANY_POLICY];
    // The numbers of further certificates after which a policy is required, and after which the other two end.
    let [mut required_in, mut mappings_for, mut any_policy_for] = [u32::MAX; 3];
    for ca in intermediates.iter().rev() {
        let is_self_issued = ca.issuer().as_raw() == ca.subject().as_raw();
        valid = continued(valid, ca, any_policy_for > 0 || is_self_issued);
        if let Ok(Some(found)) = ca.policy_mappings() {
            let (mappings, before) = (&found.value.mappings, valid.clone());
            valid.retain(|policy| mappings.iter().all(|it| it.issuer_domain_policy != *policy));
            for mapping in mappings.iter().filter(|_| mappings_for > 0) {
                if before.contains(&mapping.issuer_domain_policy) {
                    valid.push(mapping.subject_domain_policy.to_owned());
                }
            }
        }
        if !is_self_issued {
            for left in [&mut required_in, &mut mappings_for, &mut any_policy_for] {
                *left = left.saturating_sub(1);
            }
        }
        if let Ok(Some(found)) = ca.policy_constraints() {
            required_in = required_in.min(found.value.require_explicit_policy.unwrap_or(u32::MAX));
            mappings_for = mappings_for.min(found.value.inhibit_policy_mapping.unwrap_or(u32::MAX));
        }
        if let Ok(Some(found)) = ca.inhibit_anypolicy() {
            any_policy_for = any_policy_for.min(found.value.skip_certs);
        }
    }
    // The holder is the last certificate that counts, and it may require a policy itself.
    let own = holder.policy_constraints().ok().flatten();
    let is_required =
        required_in <= 1 || own.is_some_and(|it| it.value.require_explicit_policy == Some(0));
    is_required && continued(valid, holder, any_policy_for > 0).is_empty()
}

/// Returns the policies that are still valid after a certificate.
fn continued(
    valid: Vec<Oid<'static>>,
    certificate: &X509Certificate<'_>,
    allows_any: bool,
) -> Vec<Oid<'static>> {
    let mut own = Vec::new();
    for extension in certificate.iter_extensions() {
        if let ParsedExtension::CertificatePolicies(all) = extension.parsed_extension() {
            own.extend(all.iter().map(|it| it.policy_id.to_owned()));
        }
    }
    let continues_all = allows_any && own.contains(&ANY_POLICY);
    own.retain(|it| *it != ANY_POLICY && (valid.contains(it) || valid.contains(&ANY_POLICY)));
    if continues_all {
        own.extend(valid);
    }
    own
}

//! Proves that a certificate for one port was not issued for another port, because their CAs are unrelated.
//!
//! A failed verification cannot show that, because it also fails after an expiry or a revocation. So only names and keys
//! are compared. The answer is the same at any time, and it is `false` if anything cannot be read.

use x509_parser::prelude::X509Certificate;

use super::Credentials;
use crate::certificate::{Certificate, parse_whole};

impl Credentials {
    /// Returns whether a certificate descends from a CA of `other`, and no CA of `self` can have signed its chain.
    pub fn excludes_issuers_of(&self, certificate: &Certificate, other: &Self) -> bool {
        // The same file means the same CAs, even if one side has not reloaded it yet or has refused its new contents.
        if self.files.ca == other.files.ca {
            return false;
        }
        let (own, others) = (self.authorities(), other.authorities());
        let compared = || {
            let (own, others) = (parse(&own.certificates)?, parse(&others.certificates)?);
            let chain = certificate.chain().map(|der| parse_whole(der));
            let chain: Vec<_> = chain.collect::<Option<_>>()?;
            let (first, intermediates) = chain.split_first()?;
            let links = with_signers(first, intermediates.iter().chain(&others).collect());
            let descends = links.iter().any(|link| has_key_of(&others, link));
            Some(descends && links.iter().all(|link| is_unrelated(link, &own, &others)))
        };
        self.files.ca.is_some() && compared() == Some(true)
    }
}

fn parse(certificates: &[Certificate]) -> Option<Vec<X509Certificate<'_>>> {
    certificates.iter().map(|it| parse_whole(&it.der)).collect()
}

/// Returns `first`, and each candidate that could be one of its direct or indirect issuers, judging by the names.
fn with_signers<'a>(
    first: &'a X509Certificate<'a>,
    mut candidates: Vec<&'a X509Certificate<'a>>,
) -> Vec<&'a X509Certificate<'a>> {
    let (mut links, mut next) = (vec![first], 0);
    while let Some(&link) = links.get(next) {
        links.extend(candidates.extract_if(.., |ca| is_issuer_of(ca, link)));
        next += 1;
    }
    links
}

/// Returns whether `link` is none of the CAs in `own`, and none of them can have signed it.
fn is_unrelated(
    link: &X509Certificate<'_>,
    own: &[X509Certificate<'_>],
    others: &[X509Certificate<'_>],
) -> bool {
    if has_key_of(own, link) {
        return false;
    }
    // Two CAs can have the same name. If `others` has the issuer, the caller checks that CA too, by its key.
    let has_issuer = |cas: &[X509Certificate<'_>]| cas.iter().any(|ca| is_issuer_of(ca, link));
    has_issuer(others) || !has_issuer(own)
}

fn is_issuer_of(ca: &X509Certificate<'_>, link: &X509Certificate<'_>) -> bool {
    ca.subject().as_raw() == link.issuer().as_raw()
}

fn has_key_of(cas: &[X509Certificate<'_>], link: &X509Certificate<'_>) -> bool {
    let key = &link.public_key().subject_public_key.data;
    cas.iter()
        .any(|ca| ca.public_key().subject_public_key.data == *key)
}

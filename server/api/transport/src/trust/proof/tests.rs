//! Checks the rule for joining on every combination of evidence.

use super::*;

/// Returns the results of the checks of a certificate, each from one bit.
fn shown(bits: u8) -> Shown {
    Shown {
        is_in_force: bits & 1 != 0,
        has_real_signers: bits & 2 != 0,
        is_listed: bits & 4 != 0,
        has_issuer_for_nodes: bits & 8 != 0,
    }
}

fn may_join(place: Place, bits: u8) -> bool {
    let certificate = Some(shown(bits));
    decide(&Evidence { place, certificate }).is_ok()
}

#[test]
fn no_removal_revocation_expiry_or_failed_check_turns_a_refusal_into_a_proof() {
    for place in [Place::None, Place::Announced, Place::Member] {
        for bits in (0..16).filter(|bits| !may_join(place, *bits)) {
            assert!(!may_join(Place::None, bits), "{place:?} {bits:04b}");
            for kept in 0..16 {
                assert!(!may_join(place, bits & kept), "{place:?} {bits:04b}");
            }
        }
    }
}

#[test]
fn a_stranger_needs_the_list_of_peers_or_a_ca_for_nodes() {
    let admitted = Vec::from_iter((0..16).filter(|bits| may_join(Place::None, *bits)));
    assert_eq!(admitted, [0b0111, 0b1011, 0b1111]);
    let without_tls = Evidence {
        place: Place::None,
        certificate: None,
    };
    assert_eq!(decide(&without_tls), Err(Refusal::NoCertificate));
}

//! ECDSA with SHA-512 on the curves P-256 and P-384, from the cryptography crate graviola.

use graviola::{
    hashing::Sha512,
    signing::ecdsa::{Curve, P256, P384, VerifyingKey},
};
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, SignatureVerificationAlgorithm, alg_id,
};

/// Returns the algorithms for ECDSA with SHA-512. Returns none on a processor that lacks the instructions which the
/// crate graviola needs, because it would panic there.
pub(super) fn algorithms() -> &'static [&'static dyn SignatureVerificationAlgorithm] {
    if graviola::util::is_cpu_supported() {
        &[&Ecdsa::P256, &Ecdsa::P384]
    } else {
        &[]
    }
}

#[derive(Debug)]
enum Ecdsa {
    P256,
    P384,
}

impl SignatureVerificationAlgorithm for Ecdsa {
    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        match self {
            Self::P256 => alg_id::ECDSA_P256,
            Self::P384 => alg_id::ECDSA_P384,
        }
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_SHA512
    }

    fn verify_signature(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        match self {
            Self::P256 => verify::<P256>(key, message, signature),
            Self::P384 => verify::<P384>(key, message, signature),
        }
    }
}

fn verify<C: Curve>(key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
    VerifyingKey::<C>::from_x962_uncompressed(key)
        .and_then(|key| key.verify_asn1::<Sha512>(&[message], signature))
        .map_err(|_| InvalidSignature)
}

//! The rule for joining while authentication is on. It is strict because a member can read all data.
//!
//! ```text
//!   Evidence ─▶ decide ─┬─▶ Proof: an announcement, a member's certificate, the list of peers, a CA only for nodes
//!                       └─▶ Refusal
//! ```
//!
//! Each flag of the evidence is true only if a check has succeeded, and a false flag never helps a node to join. So no
//! deletion, revocation, expiry or failed check turns a refusal into an admission. The form of a certificate is no
//! evidence, because a service with mutual TLS has the same usages and hosts as a node.

#[cfg(test)]
mod tests;

use std::fmt;

/// The evidence about a node that asks to join.
#[derive(Clone, Copy, Debug)]
pub(super) struct Evidence {
    pub place: Place,
    /// The joining node's certificate. `None` for a connection without TLS.
    pub certificate: Option<Shown>,
}

/// The roster entry that the joining node asks for and that its certificate matches. Without TLS, every entry matches.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Place {
    None,
    /// A user with the role `root` has announced the node in advance.
    Announced,
    /// The node is a member, or replaces a member.
    Member,
}

/// The results of the checks of a certificate.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shown {
    /// The peer port would accept the certificate now. The handshake may have been long ago.
    pub is_in_force: bool,
    /// Each of its signers is a real CA, and not the certificate of a client or a node.
    pub has_real_signers: bool,
    /// The peer port has a list of peers, and the certificate is on it.
    pub is_listed: bool,
    /// The certificate is from a CA of the peer port, and none of its signers is in the client port's CA file.
    pub has_issuer_for_nodes: bool,
}

/// The reason for which a node is allowed to join the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Proof {
    Announcement,
    Member,
    List,
    Issuer,
}

impl fmt::Display for Proof {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Announcement => "root has announced it",
            Self::Member => "it is a member",
            Self::List => "it is on the list of peers",
            Self::Issuer => "its CA is only for nodes",
        })
    }
}

/// Why a node may not join.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Refusal {
    #[error("is missing")]
    NoCertificate,
    #[error("has expired or is revoked, or its CA is no longer trusted")]
    NotInForce,
    #[error("may have been signed by a client, because its CA lacks the key usage keyCertSign")]
    DoubtfulSigner,
    #[error("may be a client's, because there is neither a list of peers nor a CA only for nodes")]
    MayBeClient,
}

/// Decides whether a node may join.
pub(super) fn decide(evidence: &Evidence) -> Result<Proof, Refusal> {
    // A connection can stay open after its certificate has expired or was revoked.
    if evidence.certificate.is_some_and(|it| !it.is_in_force) {
        return Err(Refusal::NotInForce);
    }
    match evidence.place {
        Place::Announced => return Ok(Proof::Announcement),
        Place::Member => return Ok(Proof::Member),
        Place::None => {}
    }
    let certificate = evidence.certificate.ok_or(Refusal::NoCertificate)?;
    // A client that can sign certificates can give itself any name, even a name on the list of peers.
    if !certificate.has_real_signers {
        return Err(Refusal::DoubtfulSigner);
    }
    if certificate.is_listed {
        return Ok(Proof::List);
    }
    if certificate.has_issuer_for_nodes {
        return Ok(Proof::Issuer);
    }
    Err(Refusal::MayBeClient)
}

//! With authentication on, checks nodes that ask to join or send a roster. This module gathers the evidence from the
//! certificate and the roster, and [`proof`] decides.
//!
//! ```text
//!   request                       needs a certificate that is a proof by itself, or
//!   join as a new member ───────▶ root's announcement, which the certificate must fit
//!   replace a member ───────────▶ a certificate of that member
//!   send a roster ──────────────▶ a certificate of any member
//! ```
//!
//! A connection without a certificate proves nothing, so it can pose as a member. To join as a new member, it must
//! still be announced in advance.

use holdfast_keyspace::{
    Registry,
    roster::{changes::Admission, features},
};
use holdfast_proto::{
    peer::RosterNews,
    v1::{Member, Roster},
};
use holdfast_tls::Certificate;
use tonic::{Request, Status};

use super::{
    Trust, check, host, is_loopback,
    proof::{self, Evidence, Place, Proof, Refusal, Shown},
    shown,
};

impl Trust {
    /// Authorizes the admission of a node to `roster`. Returns no proof if authentication is off.
    pub(crate) fn check_right_to_join(
        &self,
        certificate: Option<&Certificate>,
        admission: Admission,
        roster: &Roster,
        registry: &Registry,
    ) -> Result<Option<Proof>, Refusal> {
        if !roster.has_feature(features::AUTH) || is_switched_off(registry) {
            return Ok(None);
        }
        let place = self.place(certificate, admission, roster);
        self.judge(certificate, place).map(Some)
    }

    /// Returns the roster entry that the joining node would get, if its certificate matches that entry.
    pub(super) fn place(
        &self,
        certificate: Option<&Certificate>,
        admission: Admission,
        roster: &Roster,
    ) -> Place {
        let (place, fits) = match admission {
            Admission::Joined(id) => {
                let fits =
                    |entry| certificate.is_none_or(|it| fits_announcement(it, entry, roster));
                (Place::Announced, roster.member(id).is_some_and(fits))
            }
            Admission::Replaces { old, .. } => {
                let fits = |old| certificate.is_none_or(|it| self.proves_member(it, old, roster));
                (Place::Member, roster.member(old).is_some_and(fits))
            }
            Admission::Repeated(_) | Admission::NotNeeded => {
                let fits = certificate.is_none_or(|it| self.is_of_any_member(it, roster));
                (Place::Member, fits)
            }
        };
        if fits { place } else { Place::None }
    }

    /// Checks a joining node's certificate, and decides whether the node may join.
    pub(super) fn judge(
        &self,
        certificate: Option<&Certificate>,
        place: Place,
    ) -> Result<Proof, Refusal> {
        proof::decide(&Evidence {
            place,
            certificate: certificate.map(|it| self.examine(it)),
        })
    }

    fn examine(&self, certificate: &Certificate) -> Shown {
        let peers = self.tls.credentials.as_ref();
        Shown {
            is_in_force: peers.is_some_and(|peers| {
                let checked = if self.tls.calls_as_client() {
                    peers.check_client(certificate)
                } else {
                    peers.check_both_sides(certificate)
                };
                checked.is_ok() && !peers.is_revoked(certificate)
            }),
            has_real_signers: certificate.leaf_signers.is_empty(),
            is_listed: self.is_listed(certificate),
            has_issuer_for_nodes: self.has_issuer_for_nodes(certificate),
        }
    }

    /// Returns whether the roster and the address in a roster exchange can be trusted. An error refuses the call.
    ///
    /// A member that joined while this node was down is not in the local roster, and brings a newer one. A removed node
    /// is not trusted, but gets an answer, from which it learns that it was removed.
    pub(crate) fn trusts_roster(&self, request: &Request<RosterNews>) -> Result<bool, Status> {
        let (from, roster) = (request.get_ref().node_id, self.members.now());
        if roster.member(from).is_some() {
            return self.check_sender(request, from).map(|()| true);
        }
        let Err(why) = self.check_is_node(request) else {
            return Ok(true);
        };
        if (1..roster.next_id).contains(&from) {
            return Ok(false);
        }
        let why = format!("node {from} is not a member, and {why}");
        tracing::warn!(from, why, "a call of a peer was refused");
        Err(Status::permission_denied(why))
    }

    /// Refuses a caller that may be a client, whichever member or cluster it claims to be.
    ///
    /// This must work without a quorum, so it also applies after `auth disable`.
    pub(crate) fn check_is_node<T>(&self, request: &Request<T>) -> Result<(), String> {
        let roster = self.members.now();
        let certificate = shown(request).filter(|_| roster.has_feature(features::AUTH));
        let Some(certificate) = certificate.filter(|it| !self.is_of_any_member(it, &roster)) else {
            return Ok(());
        };
        let judged = self.judge(Some(certificate), Place::None);
        let name = &certificate.common_name;
        judged
            .map(drop)
            .map_err(|refusal| format!("the certificate of {name:?} {refusal}"))
    }

    pub(super) fn is_of_any_member(&self, certificate: &Certificate, roster: &Roster) -> bool {
        let mut nodes = roster.nodes();
        nodes.any(|node| self.proves_member(certificate, node, roster))
    }

    /// Returns whether a certificate proves that a joining node is `member`.
    ///
    /// Clients often have a shared host such as loopback too. A certificate that fits only by such a host, or that has
    /// the form of a client's, also needs a common name that nodes are known to use.
    fn proves_member(&self, certificate: &Certificate, member: &Member, roster: &Roster) -> bool {
        if self.check_caller(certificate, member, roster).is_err() {
            return false;
        }
        if certificate.may_serve && check(certificate, member, roster).is_ok() {
            return true;
        }
        self.has_name_of_node(certificate, member, roster)
    }
}

/// Returns whether a certificate matches an announced member. The peer URL in a request is no proof, because every user
/// can list the announced members.
fn fits_announcement(certificate: &Certificate, announced: &Member, roster: &Roster) -> bool {
    // `etcdctl member add` sends no name, so match the host. All names of loopback stand for the same machine.
    let has_loopback = certificate.hosts.iter().any(|it| is_loopback(it));
    let fits_host =
        |host: String| certificate.is_for_host(&host) || (is_loopback(&host) && has_loopback);
    check(certificate, announced, roster).is_ok()
        || (announced.name.is_empty() && host(announced).is_some_and(fits_host))
}

/// Returns whether this node's replica of `system` has authentication off. It is current only after a linearizable
/// read.
fn is_switched_off(registry: &Registry) -> bool {
    let stored = registry.system().map(|it| Registry::policy_after(&it, 0));
    // A missing or unreadable record proves nothing: this node may be rebuilding its replica.
    matches!(stored, Some(Ok(Some((users, _)))) if !users.is_enabled)
}

//! With authentication on, decides which nodes may join or send a roster. This matters because a member can read all
//! data.
//!
//! ```text
//!   request                       needs a certificate that no client can have, or
//!   join as a new member ───────▶ root's announcement, which the certificate must fit
//!   replace a member ───────────▶ a certificate of that member
//!   send a roster ──────────────▶ a certificate of any member
//! ```
//!
//! A client cannot have a certificate that is on the list of allowed peers, or that the client port would refuse. Any
//! other certificate must have the usage server authentication, and must not name a user. A certificate that a client
//! may have signed proves nothing, even if it is on the list.
//!
//! A connection without TLS proves nothing, so it can pose as a member. It still needs an announcement to join as a new
//! member.

use std::time::Instant;

use holdfast_controller::membership::Membership;
use holdfast_keyspace::{
    Registry,
    roster::{
        changes::{self, Admission},
        features,
    },
};
use holdfast_proto::{
    peer::RosterNews,
    registry::PolicyRecord,
    v1::{JoinRequest, Member, Roster},
};
use holdfast_tls::Certificate;
use tonic::{Request, Status};

use super::{Trust, check, host, is_loopback, member, shown};
use crate::limits;

/// A join request, with the roster and the user records that are needed to authorize it.
pub(super) struct Application<'a> {
    pub(super) request: &'a JoinRequest,
    pub(super) certificate: Option<&'a Certificate>,
    pub(super) founding_id: u64,
    pub(super) roster: &'a Roster,
    /// `None` while this node has no copy of the users.
    pub(super) policy: Option<&'a PolicyRecord>,
}

impl Trust {
    /// With authentication on, refuses a join request whose sender has no right to become a member.
    pub(crate) async fn check_right_to_join(
        &self,
        request: &Request<JoinRequest>,
        membership: &Membership,
    ) -> Result<(), Status> {
        let (registry, roster) = (&membership.registry, self.members.now());
        if !roster.has_feature(features::AUTH) {
            return Ok(());
        }
        let judge = |roster: &Roster, policy: Option<&PolicyRecord>| {
            self.judge(&Application {
                request: request.get_ref(),
                certificate: shown(request),
                founding_id: membership.founding_id,
                roster,
                policy,
            })
        };
        if judge(&roster, local_policy(registry).as_ref()).is_ok() {
            return Ok(());
        }
        // Retry after a linearizable read: the local copy may lack a new announcement, or authentication may be off
        // again.
        let unknown = |why: &dyn std::fmt::Display| {
            Status::unavailable(format!("the right to join cannot be checked: {why}"))
        };
        let read = registry
            .read(Instant::now() + limits::JOIN_ANSWER_MAX)
            .await;
        read.map_err(|error| unknown(&error))?;
        let system = registry.system();
        let system = system.ok_or_else(|| unknown(&"the keyspace system has stopped"))?;
        let policy = Registry::policy_after(&system, 0).map_err(|error| unknown(&error))?;
        let Some((policy, _)) = policy.filter(|(policy, _)| policy.is_enabled) else {
            return Ok(());
        };
        // The linearizable read has also updated the member list.
        judge(&self.members.now(), Some(&policy)).map_err(|why| {
            tracing::warn!(why, "a request to join was refused");
            Status::failed_precondition(why)
        })
    }

    /// Authorizes a join request, assuming that authentication is on.
    pub(super) fn judge(&self, application: &Application<'_>) -> Result<(), String> {
        let Application {
            request,
            certificate,
            founding_id,
            roster,
            policy,
        } = *application;
        let admitted = changes::admit(&mut roster.clone(), request, founding_id);
        let admitted = admitted.map_err(|error| error.to_string())?;
        let reason = match certificate {
            Some(certificate) => match self.why_may_be_client(certificate, policy) {
                Some(reason) => {
                    format!("the certificate of {:?} {reason}", certificate.common_name)
                }
                None => return Ok(()),
            },
            None => "this node shows no certificate".to_owned(),
        };
        let has_right = match admitted {
            Admission::Joined(id) => roster.member(id).is_some_and(|announced| {
                certificate.is_none_or(|it| fits_announcement(it, announced, roster))
            }),
            Admission::Replaces { old, .. } => {
                let old = member(roster, old)?;
                certificate.is_none_or(|it| self.check_caller(it, old, roster).is_ok())
            }
            Admission::Repeated(_) | Admission::NotNeeded => {
                certificate.is_none_or(|it| self.is_of_any_member(it, roster))
            }
        };
        if has_right {
            return Ok(());
        }
        Err(format!(
            "authentication is on, and {reason}. Let root announce the node with `holdfastctl node add PEER_URL --name \
             NAME`, or give it a certificate that no client can have; see docs/security.md"
        ))
    }

    /// Returns whether the roster and the address in a roster exchange can be trusted. An error refuses the call.
    ///
    /// A member that joined while this node was down is not in the local roster, and brings a newer one. A removed node
    /// is not trusted, but gets an answer, from which it learns that it was removed.
    pub(crate) fn trusts_roster(
        &self,
        request: &Request<RosterNews>,
        registry: &Registry,
    ) -> Result<bool, Status> {
        let (from, roster) = (request.get_ref().node_id, self.members.now());
        if roster.member(from).is_some() {
            return self.check_sender(request, from).map(|()| true);
        }
        let Err(why) = self.check_is_node(request, registry) else {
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
    pub(crate) fn check_is_node<T>(
        &self,
        request: &Request<T>,
        registry: &Registry,
    ) -> Result<(), String> {
        let roster = self.members.now();
        let certificate = shown(request).filter(|_| roster.has_feature(features::AUTH));
        let Some(certificate) = certificate.filter(|it| !self.is_of_any_member(it, &roster)) else {
            return Ok(());
        };
        let name = &certificate.common_name;
        let reason = self.why_may_be_client(certificate, local_policy(registry).as_ref());
        reason.map_or(Ok(()), |reason| {
            Err(format!("the certificate of {name:?} {reason}"))
        })
    }

    /// Returns the reason why this certificate could belong to a client, or `None` if it cannot.
    fn why_may_be_client(
        &self,
        certificate: &Certificate,
        policy: Option<&PolicyRecord>,
    ) -> Option<&'static str> {
        if !certificate.leaf_signers.is_empty() {
            return Some(
                "may have been signed by a client, because its CA lacks the key usage keyCertSign",
            );
        }
        if self.excludes_clients(certificate) {
            return None;
        }
        if certificate.hosts.is_empty() {
            return Some("may be a client's, because it has no host");
        }
        if self.client_port.is_some() && !certificate.is_made_for_server() {
            return Some("may be a client's, because it lacks the usage server authentication");
        }
        let Some(policy) = policy else {
            return Some("may be a user's, and this node does not know the users yet");
        };
        let is_user = policy.users.contains_key(&certificate.common_name);
        is_user.then_some("is that of a user")
    }

    fn is_of_any_member(&self, certificate: &Certificate, roster: &Roster) -> bool {
        let mut nodes = roster.nodes();
        nodes.any(|node| self.check_caller(certificate, node, roster).is_ok())
    }
}

/// Returns whether a certificate matches an announced member. The peer URL in a request is no proof, because every user
/// can list the announced members.
fn fits_announcement(certificate: &Certificate, announced: &Member, roster: &Roster) -> bool {
    // `etcdctl member add` sends no name, so match the host. A loopback host accepts any certificate.
    let fits_host = |host: String| is_loopback(&host) || certificate.is_for_host(&host);
    check(certificate, announced, roster).is_ok()
        || (announced.name.is_empty() && host(announced).is_some_and(fits_host))
}

/// Reads the users from this node's replica of `system`, which may be stale.
fn local_policy(registry: &Registry) -> Option<PolicyRecord> {
    let system = registry.system()?;
    let (policy, _) = Registry::policy_after(&system, 0).ok()??;
    Some(policy)
}

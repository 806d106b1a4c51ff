//! Reports clients whose certificates could join or pose as a member, or that can sign other certificates.
//!
//! Nodes also call the client port, to join and in probes. Their certificates are not reported.

use std::{collections::BTreeMap, time::Instant};

use holdfast_keyspace::roster::features;
use holdfast_tls::Certificate;
use parking_lot::Mutex;

use super::{Trust, check};
use crate::limits;

/// The client certificates that the warning about unsafe certificates reports, by common name.
pub(super) type Suspects = Mutex<BTreeMap<String, Suspect>>;

pub(super) struct Suspect {
    certificate: Certificate,
    first_seen: Instant,
    last_seen: Instant,
}

impl Trust {
    /// Records the certificate of a new client connection, if it must be reported.
    pub fn note_client(&self, certificate: &Certificate) {
        let Some(clients) = &self.client_port else {
            return;
        };
        let peers = self.tls.credentials.as_ref();
        let may_join = || {
            self.tls.check_peer(certificate).is_ok()
                && (self.is_listed(certificate)
                    || self.is_of_any_member(certificate, &self.members.now()))
                && peers.is_some_and(|it| it.trusts_client(certificate, clients))
        };
        if !(self.may_sign_for_users(certificate) || may_join())
            || self.is_used_by_member(certificate)
        {
            return;
        }
        let (mut suspects, name) = (self.suspects.lock(), &certificate.common_name);
        if suspects.len() < limits::SUSPECT_CLIENTS_MAX || suspects.contains_key(name) {
            let now = Instant::now();
            let suspect = Suspect {
                certificate: certificate.clone(),
                first_seen: suspects.get(name).map_or(now, |it| it.first_seen),
                last_seen: now,
            };
            suspects.insert(name.clone(), suspect);
        }
    }

    /// Returns a warning that names the clients whose certificates could act as a node or a CA, if any.
    pub fn client_warning(&self) -> Option<String> {
        self.client_warning_at(Instant::now())
    }

    pub(super) fn client_warning_at(&self, now: Instant) -> Option<String> {
        let mut suspects = self.suspects.lock();
        // A node that asked to join may be a member by now.
        suspects.retain(|_, it| {
            now < it.last_seen + limits::SUSPECT_CLIENT_KEPT_FOR
                && !self.is_used_by_member(&it.certificate)
        });
        let (mut signers, mut names) = (Vec::new(), Vec::new());
        for (name, suspect) in suspects.iter() {
            if self.may_sign_for_users(&suspect.certificate) {
                signers.push(format!("{name:?}"));
            } else if now >= suspect.first_seen + limits::SUSPECT_CLIENT_REPORTED_AFTER {
                names.push(format!("{name:?}"));
            }
        }
        let of_signers = (!signers.is_empty()).then(|| {
            format!(
                "a client has shown a certificate with CA:TRUE, so it can issue one for any user: {}. Issue a new one \
                 with CA:FALSE, and revoke this one; see docs/security.md",
                signers.join(", ")
            )
        });
        let of_others = (!names.is_empty()).then(|| {
            format!(
                "a client has shown a certificate that could join the cluster or pose as a member: {}. Give clients \
                 only the usage client authentication, or list a name that only nodes have; see docs/security.md",
                names.join(", ")
            )
        });
        let warnings = of_signers.into_iter().chain(of_others);
        warnings.reduce(|first, second| format!("{first}. Also, {second}"))
    }

    fn may_sign_for_users(&self, certificate: &Certificate) -> bool {
        certificate.may_sign && self.members.now().has_feature(features::AUTH)
    }

    /// Returns whether a member uses this certificate. Compares only name and usage, because a node may have one
    /// certificate per port.
    fn is_used_by_member(&self, certificate: &Certificate) -> bool {
        let is_alike = |known: Certificate| {
            known.common_name == certificate.common_name
                && known.is_made_for_server() == certificate.is_made_for_server()
        };
        let own = self.client_port.as_ref().and_then(|it| it.certificate());
        let roster = self.members.now();
        own.is_some_and(is_alike)
            || roster
                .nodes()
                .any(|node| match self.served_by(node, &roster) {
                    Some(served) => is_alike(served),
                    None => check(certificate, node, &roster).is_ok(),
                })
    }
}

//! Clients with fewer rights than root. They keep every password, token, certificate and watch that they ever had, and
//! try them after each step.

use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use holdfast_client::proto::etcdserverpb::{
    RangeRequest, SnapshotRequest, WatchResponse, maintenance_client::MaintenanceClient,
};
use holdfast_client::proto::v1::StaleRights;
use tokio::time::{sleep, timeout, timeout_at};
use tonic::Streaming;

use super::{
    clients::{Clients, GUEST, WRITTEN},
    model::rights::{Access, Proof, Rights},
    plan::{DEFAULT, Fact},
    promise::Promise,
    view::View,
    way::{CALL_TIME, Way, answer, below},
};

/// A revocation holds on every node after 5 s, also on one that is cut off. The rest is for a busy machine.
const REVOCATION_TIME: Duration = Duration::from_secs(8);
/// The open connections of a CA that was removed get this much longer to end.
const CA_GRACE: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(300);

/// A proof, and what it asks for in which keyspace.
type Attempt = (Proof, Access, String);

#[derive(Default)]
pub struct Callers {
    /// The attempts that have succeeded at some time. Only the refusal of one of them is evidence.
    had: BTreeSet<Attempt>,
    /// What the next check adds to [`REVOCATION_TIME`].
    grace: Duration,
    watches: BTreeMap<Attempt, Streaming<WatchResponse>>,
}

impl Callers {
    /// Tells the next check that the nodes may just have stopped trusting a CA.
    pub fn note_end_of_ca(&mut self) {
        self.grace = CA_GRACE;
    }

    /// Tries every proof on these nodes, and compares the answers with the model. All but the first may be cut off.
    pub async fn check(
        &mut self,
        clients: &mut Clients,
        rights: &mut Rights,
        view: &View,
        nodes: &[SocketAddr],
    ) {
        let deadline = Instant::now() + REVOCATION_TIME + std::mem::take(&mut self.grace);
        if view.has_authentication() {
            for (user, password) in rights.passwords_without_token() {
                if let Ok(token) = clients.root().sign_in(&user, &password).await {
                    rights.add_token(user, token);
                }
            }
        }
        let (allowed, forbidden): (Vec<_>, Vec<_>) = attempts(rights, view)
            .into_iter()
            .partition(|(proof, access, keyspace)| rights.allows(proof, *access, keyspace));
        for attempt in allowed.into_iter().filter(|_| view.has_authentication()) {
            let way = way_of(clients, nodes[0], &attempt.0);
            if !self.had.contains(&attempt) && succeeds(&way, &attempt).await {
                self.keep_watch(&way, &attempt).await;
                self.had.insert(attempt);
            }
        }
        let mut tries = Vec::new();
        for attempt in &forbidden {
            let is_broken = clients.findings.broken.contains_key(&promise_of(attempt));
            // With authentication off, every user's call succeeds. That is one fault, which the guest finds.
            let is_telling = view.has_authentication()
                || attempt.0 == Proof::None
                || rights.is_revoked(&attempt.0);
            if is_telling && !is_broken {
                // A keyspace can choose that a node which is cut off goes on with the rights that it knew.
                let settings = view.keyspaces.get(&attempt.2).map(|it| &it.settings);
                let serves = settings.is_some_and(|it| it.stale_rights() == StaleRights::Serve);
                let nodes = if serves { &nodes[..1] } else { nodes };
                let ways = nodes.iter().map(|node| way_of(clients, *node, &attempt.0));
                tries.extend(ways.map(|way| (way, attempt)));
            }
        }
        let results = tries.iter().map(|(way, it)| lasts(way, it, deadline));
        for (has_lasted, (_, attempt)) in join_all(results).await.into_iter().zip(&tries) {
            let (proof, access, keyspace) = attempt;
            if has_lasted {
                let how = format!("{proof} may {access} {keyspace}");
                clients.findings.broke(promise_of(attempt), how);
            } else if *proof == Proof::None || self.had.contains(*attempt) {
                clients.findings.kept(promise_of(attempt), 1);
            }
        }
        for attempt in forbidden.iter().filter(|_| view.has_authentication()) {
            if let Some(watch) = self.watches.remove(attempt) {
                check_watch(clients, watch, attempt, deadline).await;
            }
        }
        check_default_keyspaces(clients, rights, view, nodes[0]).await;
    }

    async fn keep_watch(&mut self, way: &Way, attempt: &Attempt) {
        let is_signed_in = !matches!(attempt.0, Proof::Password { .. } | Proof::None);
        if is_signed_in
            && attempt.1 == Access::Read
            && let Ok(watch) = way.keyspace(&attempt.2).watch(WRITTEN, 0).await
        {
            self.watches.insert(attempt.clone(), watch);
        }
    }
}

fn attempts(rights: &Rights, view: &View) -> Vec<Attempt> {
    let mut attempts = Vec::new();
    for proof in rights.proofs() {
        for (name, _) in view.in_use() {
            attempts.push((proof.clone(), Access::Read, name.clone()));
        }
        if matches!(proof, Proof::Password { .. }) {
            attempts.push((proof, Access::Save, DEFAULT.to_owned()));
        }
    }
    attempts
}

fn promise_of(attempt: &Attempt) -> Promise {
    if attempt.0 == Proof::None {
        Promise::ProtectionsHold
    } else {
        Promise::RightsEnd
    }
}

fn way_of(clients: &mut Clients, node: SocketAddr, proof: &Proof) -> Way {
    match proof {
        Proof::Certificate { file, .. } => clients.ways.to(node, file),
        Proof::Token { token, .. } => clients.ways.to(node, GUEST).token(Some(token.clone())),
        Proof::None | Proof::Password { .. } => clients.ways.to(node, GUEST),
    }
}

async fn succeeds(way: &Way, (proof, access, keyspace): &Attempt) -> bool {
    let mut way = way.keyspace(keyspace);
    if let Proof::Password { user, password } = proof {
        let Ok(token) = way.sign_in(user, password).await else {
            return false;
        };
        way = way.token(Some(token));
    }
    match access {
        Access::Read => {
            let read = RangeRequest {
                serializable: true,
                limit: 1,
                ..below(WRITTEN)
            };
            way.range(read).await.is_ok()
        }
        Access::Save => {
            let mut client = MaintenanceClient::new(way.channel());
            let request = way.request(SnapshotRequest::default());
            let Ok(mut parts) = answer(client.snapshot(request)).await else {
                return false;
            };
            matches!(timeout(CALL_TIME, parts.message()).await, Ok(Ok(Some(_))))
        }
    }
}

/// Returns whether an attempt keeps succeeding, also when it begins after the deadline.
async fn lasts(way: &Way, attempt: &Attempt, deadline: Instant) -> bool {
    loop {
        let is_late = Instant::now() > deadline;
        let has_succeeded = succeeds(way, attempt).await;
        if is_late || !has_succeeded {
            return has_succeeded;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Checks that a watch whose right has ended ends too, or at least gets no later write.
async fn check_watch(
    clients: &mut Clients,
    mut watch: Streaming<WatchResponse>,
    (proof, _, keyspace): &Attempt,
    deadline: Instant,
) {
    while let Ok(message) = timeout_at(deadline.into(), watch.message()).await {
        if !matches!(message, Ok(Some(message)) if !message.canceled) {
            return clients.findings.kept(Promise::RightsEnd, 1);
        }
    }
    let Some((_, revision)) = clients.write(keyspace).await else {
        return;
    };
    while let Ok(Ok(Some(message))) = timeout(CALL_TIME, watch.message()).await {
        let mut events = message.events.iter().filter_map(|event| event.kv.as_ref());
        if events.any(|kv| kv.mod_revision >= revision) {
            let how = format!("the watch of {proof} still gets the writes of {keyspace}");
            return clients.findings.broke(Promise::RightsEnd, how);
        }
    }
}

/// Checks that a call which names no keyspace reaches the default keyspace of its user.
async fn check_default_keyspaces(
    clients: &mut Clients,
    rights: &Rights,
    view: &View,
    node: SocketAddr,
) {
    for fact in view.facts.iter().filter(|_| view.has_authentication()) {
        let Fact::DefaultKeyspace { user, keyspace } = fact else {
            continue;
        };
        let keys = view.keyspaces.get(keyspace).map(|it| &it.keys);
        let newest = keys.and_then(|keys| keys.keys().next_back());
        let is_theirs =
            |it: &Proof| matches!(it, Proof::Token { user: owner, .. } if owner == user);
        let Some(proof) = rights.proofs().into_iter().rfind(is_theirs) else {
            continue;
        };
        let read = below(newest.map_or(WRITTEN, String::as_str));
        if let Ok(found) = way_of(clients, node, &proof).range(read).await {
            let is_there = keys.is_some() && found.count == i64::from(newest.is_some());
            clients
                .findings
                .check(Promise::ChosenKeyspace, is_there, || {
                    format!("a call of {user} misses the user's default keyspace {keyspace}")
                });
        }
    }
}

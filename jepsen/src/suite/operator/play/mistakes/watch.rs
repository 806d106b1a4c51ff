//! Watches the nodes during a sequence of mistakes.

use std::{
    net::SocketAddr,
    time::{Duration, Instant},
};

use futures_util::future::join_all;
use holdfast_client::proto::v1::{GroupsRequest, admin_client::AdminClient};
use tokio::time::sleep;

use super::Mistakes;
use crate::suite::operator::{
    clients::{WRITTEN, key_of},
    plan::DEFAULT,
    play::{PATIENCE, POLL_INTERVAL, Play},
    promise::Promise,
    way::{Way, answer, below, text_of},
};

/// How long the remaining nodes get to show that they are a working quorum.
const FAILOVER_TIME: Duration = Duration::from_secs(3);
/// How long the run observes nodes that neither serve nor give a reason. Such nodes may be right to wait for ever.
const WATCH_TIME: Duration = Duration::from_secs(4);
/// After this time, a node's refusal to take part counts as final. A node that can join again does so sooner.
const REASON_LASTS: Duration = Duration::from_millis(1500);

/// A node, as a client sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum State {
    Serves,
    /// It serves, and lacks acknowledged writes.
    ServesOtherData,
    StaysOut(String),
    Ended,
    Waits,
}

impl Play<'_> {
    pub(super) fn with_right_disk(&self, mistakes: &Mistakes) -> Vec<usize> {
        let mut machines = self.site.members();
        machines.retain(|at| {
            let machine = &self.site.machines[*at];
            machine.process.is_some() && machine.disk == mistakes.disks[*at].right
        });
        machines
    }

    /// Writes a new key through each machine that has its right disk. Returns whether one has acknowledged it.
    async fn write_to_real_cluster(&mut self, mistakes: &Mistakes) -> bool {
        self.clients.counter += 1;
        let key = key_of(self.clients.counter);
        let machines = self.with_right_disk(mistakes).into_iter();
        let ways: Vec<Way> = machines
            .map(|at| self.clients.root_at(self.site.address_of(at)))
            .collect();
        let puts = join_all(ways.iter().map(|way| way.put(&key, DEFAULT))).await;
        let is_acknowledged = puts.iter().any(Result::is_ok);
        if let Some(keyspace) = self
            .view
            .keyspaces
            .get_mut(DEFAULT)
            .filter(|_| is_acknowledged)
        {
            keyspace.keys.insert(key, DEFAULT.to_owned());
        }
        is_acknowledged
    }

    /// Returns the machines that serve the real cluster, or none if it takes no write.
    pub(super) async fn working_quorum(&mut self, mistakes: &Mistakes) -> Vec<usize> {
        let begun = Instant::now();
        while !self.write_to_real_cluster(mistakes).await {
            if begun.elapsed() > FAILOVER_TIME || self.with_right_disk(mistakes).is_empty() {
                return Vec::new();
            }
            sleep(POLL_INTERVAL).await;
        }
        let (states, mut machines) = (self.states().await, self.with_right_disk(mistakes));
        machines.retain(|at| states[*at] == State::Serves);
        machines
    }

    /// Waits until the `changed` machines serve or refuse to take part. Those of `quorum` must keep working.
    pub(super) async fn watch(
        &mut self,
        mistakes: &mut Mistakes,
        changed: &[usize],
        quorum: &[usize],
    ) -> anyhow::Result<()> {
        let begun = Instant::now();
        loop {
            let states = self.states().await;
            for &at in quorum {
                let goes_on = !matches!(states[at], State::StaysOut(_) | State::Ended);
                self.clients
                    .findings
                    .check(Promise::SurvivalStays, goes_on, || {
                        format!(
                            "node-{} of a working quorum is interrupted: {:?}",
                            at + 1,
                            states[at]
                        )
                    });
            }
            self.check_second_cluster(mistakes, &states, !quorum.is_empty())
                .await?;
            let has_outcome = |at: &usize| match states[*at] {
                State::StaysOut(_) => begun.elapsed() > REASON_LASTS,
                State::Waits => false,
                _ => true,
            };
            if changed.iter().all(has_outcome) || begun.elapsed() > WATCH_TIME {
                break;
            }
            sleep(2 * POLL_INTERVAL).await;
        }
        while !quorum.is_empty() && !self.write_to_real_cluster(mistakes).await {
            if begun.elapsed() > PATIENCE {
                let how = "a working quorum has stopped taking writes".to_owned();
                return self.give_up(Promise::SurvivalStays, how);
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Checks that no second cluster serves where the real one can reach it. Elsewhere it gets a write of its own.
    async fn check_second_cluster(
        &mut self,
        mistakes: &mut Mistakes,
        states: &[State],
        had_quorum: bool,
    ) -> anyhow::Result<()> {
        let Some(stranger) = states.iter().position(|it| *it == State::ServesOtherData) else {
            return Ok(());
        };
        let roster = self.find_right_disks(mistakes)?;
        let right = self.with_right_disk(mistakes);
        let is_whole = right.iter().all(|at| states[*at] != State::ServesOtherData);
        let findings = &mut self.clients.findings;
        findings.check(Promise::WritesStay, is_whole, || {
            "a right disk serves without acknowledged writes".to_owned()
        });
        let can_reach = |at: usize| {
            right.contains(&at) || roster.nodes().any(|it| it.peer_url == self.peer_url(at))
        };
        let is_beside = had_quorum || right.iter().any(|at| states[*at] == State::Serves);
        if is_beside && self.site.members().into_iter().all(can_reach) {
            let how = format!(
                "node-{} serves a second cluster beside the real one",
                stranger + 1
            );
            self.clients.findings.broke(Promise::WritesStay, how);
        }
        // Its outcome does not matter.
        let _ = self
            .clients
            .root_at(self.site.address_of(stranger))
            .put("stray", "")
            .await;
        Ok(())
    }

    pub(super) async fn until_all_serve(&mut self) -> anyhow::Result<()> {
        let begun = Instant::now();
        loop {
            let states = self.states().await;
            if states.contains(&State::ServesOtherData) {
                let how = format!("with all right disks, the nodes are {states:?}");
                self.clients.findings.broke(Promise::WritesStay, how);
                return Ok(());
            }
            if states.iter().all(|it| *it == State::Serves) {
                return Ok(());
            }
            if begun.elapsed() > PATIENCE {
                let how = format!("with all right disks, the nodes are {states:?}");
                return self.give_up(Promise::WritesStay, how);
            }
            sleep(2 * POLL_INTERVAL).await;
        }
    }

    async fn states(&mut self) -> Vec<State> {
        let machines = 0..self.site.machines.len();
        let ways: Vec<Way> = machines
            .map(|at| self.clients.root_at(self.site.address_of(at)))
            .collect();
        let mut states = join_all(ways.iter().map(|way| self.state(way))).await;
        for (state, machine) in states.iter_mut().zip(&self.site.machines) {
            if !machine.is_running() {
                *state = State::Ended;
            }
        }
        states
    }

    pub(super) async fn state_at(&mut self, address: SocketAddr) -> State {
        let way = self.clients.root_at(address);
        self.state(&way).await
    }

    async fn state(&self, way: &Way) -> State {
        let Ok(told) =
            answer(AdminClient::new(way.channel()).groups(GroupsRequest::default())).await
        else {
            return State::Waits;
        };
        if !told.stays_out_because.is_empty() {
            return State::StaysOut(told.stays_out_because);
        }
        let Ok(found) = way.range(below(WRITTEN)).await else {
            return State::Waits;
        };
        let found: Vec<String> = found.kvs.iter().map(|kv| text_of(&kv.key)).collect();
        let acknowledged = self.view.keyspaces.get(DEFAULT).into_iter();
        let mut acknowledged = acknowledged.flat_map(|it| it.keys.keys());
        if acknowledged.all(|key| !key.starts_with(WRITTEN) || found.contains(key)) {
            State::Serves
        } else {
            State::ServesOtherData
        }
    }
}

//! Makes a follower need a snapshot, and disturbs the transfer. The transfer must finish while clients write, and must
//! produce an exact copy.
//!
//! The check has a keyspace of its own, so it changes no history. It needs nodes with a short log.

use std::{convert::Infallible, time::Duration};

use clap::ValueEnum;
use holdfast_client::{
    Client,
    proto::v1::{Group, MemberRole},
};
use rand::{Rng, SeedableRng, rngs::StdRng};
use tokio::time::{Instant, sleep};

use super::{KEY, POLL_INTERVAL, anomaly};
use crate::{
    checker::{Anomaly, Finding},
    cluster::{Cluster, End, Link, LinkFault, Node},
    run::{RECOVERY_PATIENCE, keyspaces::operator},
};

const NAME: &str = "copy";
const KEYSPACE: &str = "jepsen-copy";
const VALUE_BYTES: usize = 256 << 10;
const VALUES: usize = 96;
/// The speed of each link to the follower. The copy then lasts long enough to be seen.
const LINK_BYTES_PER_SECOND: u64 = 6 << 20;
const PUT_INTERVAL: Duration = Duration::from_millis(20);
const HELD: Duration = Duration::from_secs(2);
/// Longer than all waits of the check together.
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// What happens during a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum InCopy {
    /// More entries are written than the log keeps. That also happens beside the other events
    Writes,
    /// The follower's disk is full for a while. Needs --disk-images
    TightDisk,
    /// The follower's connections are reset, then its links are silent for a while
    BrokenLink,
}

type Failure = Box<dyn std::error::Error + Send + Sync>;

struct Trial<'a> {
    cluster: &'a dyn Cluster,
    members: &'a [Node],
    client: Client,
}

pub(super) async fn check(event: InCopy, cluster: &dyn Cluster, members: &[Node]) -> Finding {
    let checked = async {
        let operator = operator(members)?;
        // Otherwise placement could move the replica away from the follower, which would then need no copy.
        operator.admin().pause_autopilot(PAUSE_MAX).await?;
        operator
            .admin()
            .create_keyspace(KEYSPACE, Default::default())
            .await?;
        let client = operator.keyspace(KEYSPACE)?;
        let trial = Trial {
            cluster,
            members,
            client,
        };
        trial.fill().await?;
        let anomaly = tokio::select! {
            anomaly = trial.copy(event) => anomaly,
            never = trial.write() => match never {},
        };
        // Ignore a failure, because the pause ends by itself.
        let _ = operator.admin().resume_autopilot().await;
        anomaly
    };
    match checked.await {
        Ok(anomaly) => {
            let summary = format!("a copy of {} MiB", (VALUES * VALUE_BYTES) >> 20);
            Finding::new(NAME, 1, summary, Vec::from_iter(anomaly))
        }
        Err(why) => Finding::unknown(NAME, 0, why.to_string()),
    }
}

/// Repeats a question until it has an answer. Fails with `otherwise`.
async fn until<T, F: Future<Output = Option<T>>>(
    otherwise: &str,
    ask: impl Fn() -> F,
) -> Result<T, Failure> {
    let deadline = Instant::now() + RECOVERY_PATIENCE;
    while Instant::now() < deadline {
        if let Some(answer) = ask().await {
            return Ok(answer);
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(otherwise.into())
}

impl Trial<'_> {
    async fn fill(&self) -> Result<(), Failure> {
        let mut rng = StdRng::seed_from_u64(0);
        for number in 0..VALUES {
            let mut value = vec![0; VALUE_BYTES];
            rng.fill_bytes(&mut value);
            self.client.put(format!("{KEY}/{number}"), value).await?;
        }
        Ok(())
    }

    async fn write(&self) -> Infallible {
        loop {
            // Ignore a failed put, because the verdict depends only on the revisions that were reached.
            let _ = self.client.put(KEY, "").await;
            sleep(PUT_INTERVAL).await;
        }
    }

    /// Returns the node's member id and its replica.
    async fn replica(&self, node: &Node) -> Option<(u64, Group)> {
        let answer = self.client.admin().groups(&node.direct).await.ok()?;
        let group = answer
            .groups
            .into_iter()
            .find(|it| it.keyspace == KEYSPACE)?;
        Some((answer.node_id, group))
    }

    async fn leader(&self) -> Option<(&Node, Group)> {
        for node in self.members {
            if self.cluster.is_running(node.id).await
                && let Some((id, group)) = self.replica(node).await
                && group.leader == id
            {
                return Some((node, group));
            }
        }
        None
    }

    /// Returns a voter that has the data and does not lead, with its member id.
    async fn follower(&self) -> Option<(&Node, u64)> {
        let placed = self.client.admin().placement_overview().await.ok()?.nodes;
        for node in self.members {
            if let Some((id, group)) = self.replica(node).await
                && group.leader != id
                && group.voters.contains(&id)
                && placed
                    .iter()
                    .any(|it| it.id == id && it.role() != MemberRole::Arbiter)
            {
                return Some((node, id));
            }
        }
        None
    }

    async fn set_links(&self, follower: &Node, fault: LinkFault) -> Result<(), Failure> {
        let to = End::Node(follower.id);
        let others = self.members.iter().filter(|node| node.id != follower.id);
        let links = others.map(|node| {
            (
                Link {
                    from: End::Node(node.id),
                    to,
                },
                fault,
            )
        });
        Ok(self.cluster.set_links(&Vec::from_iter(links)).await?)
    }

    async fn copy(&self, event: InCopy) -> Result<Option<Anomaly>, Failure> {
        let (follower, id) = until("no follower was found", || self.follower()).await?;
        self.cluster.kill(follower.id).await?;
        let (_, then) = until("no leader was found", || self.leader()).await?;
        let is_purged = |(_, now): &(&Node, Group)| now.first_log_index > then.last_log_index + 1;
        until(
            "the leader keeps its log; give the nodes a small --log-entries-max",
            || async { self.leader().await.filter(is_purged) },
        )
        .await?;

        let thin = LinkFault {
            bytes_per_second: LINK_BYTES_PER_SECOND,
            ..LinkFault::default()
        };
        self.set_links(follower, thin).await?;
        self.cluster.start(follower.id).await?;
        until("no copy was shown", || async {
            let keyspaces = self
                .client
                .admin()
                .placement_overview()
                .await
                .ok()?
                .keyspaces;
            let mut copies = keyspaces
                .into_iter()
                .find(|it| it.name == KEYSPACE)?
                .copies
                .into_iter();
            copies.find(|copy| copy.node_id == id && copy.done_bytes > 0)
        })
        .await?;
        match event {
            InCopy::Writes => {}
            InCopy::TightDisk => {
                self.cluster.fill_disk(follower.id, true).await?;
                sleep(HELD).await;
                self.cluster.fill_disk(follower.id, false).await?;
            }
            InCopy::BrokenLink => {
                for fault in [
                    LinkFault {
                        reset: true,
                        ..thin
                    },
                    thin,
                    LinkFault { cut: true, ..thin },
                ] {
                    self.set_links(follower, fault).await?;
                    sleep(HELD / 2).await;
                }
                self.set_links(follower, thin).await?;
            }
        }
        let hashes = until("", || self.hashes(follower)).await;
        self.cluster.heal_links().await?;
        let node = follower.id;
        Ok(match hashes {
            Ok([own, leaders]) if own == leaders => None,
            Ok(_) => Some(anomaly(
                "copy-differs",
                format!("After its copy, node {node} has another hash than the leader."),
            )),
            Err(_) => Some(anomaly(
                "copy-never-ends",
                format!("Node {node} has not caught up within {RECOVERY_PATIENCE:?}."),
            )),
        })
    }

    /// Returns the hashes of the follower and of the leader, if the follower gets a new write at once.
    async fn hashes(&self, follower: &Node) -> Option<[u32; 2]> {
        // Restart the node if it has exited because of a full disk, as a supervisor would.
        if !self.cluster.is_running(follower.id).await {
            self.cluster.start(follower.id).await.ok()?;
        }
        let revision = self.client.put(KEY, "").await.ok()?.header?.revision;
        sleep(POLL_INTERVAL).await;
        self.replica(follower)
            .await
            .filter(|(_, it)| it.revision >= revision)?;
        let (leader, _) = self.leader().await?;
        let own = self
            .client
            .admin()
            .hash_kv(&follower.direct, revision)
            .await
            .ok()?;
        let leaders = self
            .client
            .admin()
            .hash_kv(&leader.direct, revision)
            .await
            .ok()?;
        (own.compact_revision == leaders.compact_revision).then_some([own.hash, leaders.hash])
    }
}

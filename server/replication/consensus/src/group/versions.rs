//! Tracks the state machine version that each member has announced, and raises the version of a group.
//!
//! Nodes exchange their versions when they introduce themselves, and again at every start. The leader raises the
//! version of the state only when every member has announced the later one. It lets no node with an older version
//! join. So no node meets a command that it would have to skip:
//!
//! ```text
//!   introductions ──▶ MemberVersions ──▶ raise(): leads? all members known? ──▶ SetSettings
//! ```
//!
//! A member that is downgraded after that stops at the first thing that it does not know. Its error says which
//! version to start instead.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicU32, Ordering},
    },
    time::{Duration, Instant},
};

use holdfast_mvcc::VERSION;
use holdfast_proto::command::{Command, Settings, command::Op};
use tokio::sync::watch;

use super::Group;
use crate::raft::NodeId;

/// Pause before the version is tried to be raised again, when nothing has changed meanwhile.
const AGAIN_AFTER: Duration = Duration::from_secs(1);
/// How long one try may take.
const RAISE_TIMEOUT: Duration = Duration::from_secs(5);

/// What the members of the cluster have said.
pub struct MemberVersions {
    said: watch::Sender<BTreeMap<NodeId, u32>>,
    /// The latest version that the enabled features allow.
    allowed: AtomicU32,
}

impl MemberVersions {
    /// Of the node `me`, which has heard of nobody yet.
    pub fn new(me: NodeId) -> Arc<Self> {
        Arc::new(Self {
            said: watch::Sender::new(BTreeMap::from([(me, VERSION)])),
            allowed: AtomicU32::new(VERSION),
        })
    }

    /// Raises no state beyond this version. An older program could not run it any more.
    pub fn allow(&self, version: u32) {
        self.said
            .send_if_modified(|_| self.allowed.swap(version, Ordering::Relaxed) != version);
    }

    fn allowed(&self) -> u32 {
        self.allowed.load(Ordering::Relaxed).min(VERSION)
    }

    /// A member has said its version; 0 is what one says that has no such word.
    pub fn heard(&self, node: NodeId, version: u32) {
        self.said.send_if_modified(|said| {
            let version = version.max(1);
            said.insert(node, version) != Some(version)
        });
    }

    /// The latest version that all of these have said that they know, or those that have said
    /// nothing yet.
    fn common(&self, members: &[NodeId]) -> Result<u32, Vec<NodeId>> {
        let said = self.said.borrow();
        let silent = members.iter().filter(|node| !said.contains_key(node));
        let silent: Vec<NodeId> = silent.copied().collect();
        if !silent.is_empty() {
            return Err(silent);
        }
        Ok(members.iter().map(|node| said[node]).min().unwrap_or(1))
    }
}

/// With what a group takes part in a cluster of several versions.
#[derive(Clone)]
pub struct Raising {
    /// What the members have said.
    pub versions: Arc<MemberVersions>,
    /// Settings that a state gets which has none.
    pub first_settings: Settings,
}

impl Group {
    /// Version that the state has been raised to, as far as this node has applied.
    pub fn version(&self) -> u32 {
        self.read().0.version
    }

    /// Voters and learners.
    fn members(&self) -> Vec<NodeId> {
        let status = self.status();
        [status.voters, status.learners].concat()
    }

    /// Why a node may not join, if it would stop at what it does not know.
    pub(super) fn unknown_to(&self, node: NodeId) -> Option<String> {
        let version = self.version();
        match self.raising.versions.common(&[node]) {
            Err(_) => Some("it has not said yet which version it knows".to_owned()),
            Ok(known) if known < version => Some(format!(
                "it knows version {known} only, and the state has version {version}"
            )),
            Ok(_) => None,
        }
    }

    /// Waits until the state has been raised to `version`, unless a member stands in the way. Says what
    /// it waits for when it gives up.
    pub async fn raised_to(&self, version: u32, deadline: Instant) -> Result<(), String> {
        let mut published = self.raft.shared().watch();
        let mut versions = self.raising.versions.said.subscribe();
        loop {
            if published.now().version >= version {
                return Ok(());
            }
            versions.borrow_and_update();
            if self.raising.versions.allowed() < version {
                return Err("its feature is not enabled; see `holdfastctl feature list`".to_owned());
            }
            let members = self.members();
            let in_the_way = match self.raising.versions.common(&members) {
                Err(silent) => Some(format!("nodes {silent:?} have not said their version yet")),
                // There is nobody before the first membership is applied.
                Ok(common) if common < version && !members.is_empty() => {
                    Some(format!("a member knows version {common} only"))
                }
                Ok(_) => None,
            };
            if let Some(why) = in_the_way {
                return Err(why);
            }
            tokio::select! {
                changed = published.changed() => if changed.is_err() {
                    return Err("the group is shut down".to_owned());
                },
                // Its sender lives in `self`.
                _ = versions.changed() => {}
                () = tokio::time::sleep_until(deadline.into()) => {
                    return Err("the version was not raised in time".to_owned());
                }
            }
        }
    }

    /// What the state is to be raised to now: nothing unless this node leads and all members know a later
    /// version than the present one.
    pub(super) fn due(&self) -> Option<Settings> {
        let known = self.version();
        let leader = self.leadership().borrow().leader;
        let members = self.members();
        if known >= VERSION || leader != Some(self.node_id) || members.is_empty() {
            return None;
        }
        let common = self.raising.versions.common(&members).ok()?;
        let version =
            Some(common.min(self.raising.versions.allowed())).filter(|version| *version > known)?;
        let settings = match known {
            1 => self.raising.first_settings,
            // It has settings of its own.
            _ => Settings::default(),
        };
        Some(Settings {
            version,
            ..settings
        })
    }

    async fn raise_if_due(&self) {
        let Some(settings) = self.due() else {
            return;
        };
        let version = settings.version;
        let command = Command {
            op: Some(Op::SetSettings(settings)),
            ..Default::default()
        };
        match self.propose(command, Instant::now() + RAISE_TIMEOUT).await {
            Ok(_) => tracing::info!(
                group = self.id(),
                version,
                "all members know this version; the state was raised to it"
            ),
            Err(e) => tracing::debug!(group = self.id(), error = %e, "version not raised yet"),
        }
    }
}

/// Raises the version of a group whenever it may be, until it is that of this program.
///
/// What it waits for are events: another leader, another word of a member, something applied, such as the
/// first membership. Only what was tried in vain is tried again after a while.
pub(super) async fn raise(group: Weak<Group>) {
    let Some((mut leadership, mut versions, mut published)) = group.upgrade().map(|group| {
        let versions = group.raising.versions.said.subscribe();
        (group.leadership(), versions, group.raft.shared().watch())
    }) else {
        return;
    };
    loop {
        let stopped = leadership.borrow_and_update().stopped.is_some();
        versions.borrow_and_update();
        published.now();
        let again = {
            let Some(group) = group.upgrade() else {
                return;
            };
            if stopped || group.version() >= VERSION {
                return;
            }
            group.raise_if_due().await;
            group.due().is_some()
        };
        tokio::select! {
            changed = leadership.changed() => if changed.is_err() {
                return;
            },
            changed = versions.changed() => if changed.is_err() {
                return;
            },
            changed = published.changed() => if changed.is_err() {
                return;
            },
            () = tokio::time::sleep(AGAIN_AFTER), if again => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_all_voters_know_is_what_the_least_of_them_said_and_nothing_while_one_is_silent() {
        let versions = MemberVersions::new(1);
        let voters = [1, 2, 3];
        assert_eq!(versions.common(&voters), Err(vec![2, 3]));
        versions.heard(2, VERSION + 1);
        versions.heard(3, 0);
        assert_eq!(versions.common(&voters), Ok(1), "3 has no such word");
        versions.heard(3, VERSION);
        assert_eq!(versions.common(&voters), Ok(VERSION));
        versions.heard(3, 1);
        assert_eq!(
            versions.common(&voters),
            Ok(1),
            "3 was started with an earlier program"
        );
    }
}

//! Checks that this node finds in the archive what the other nodes have written to it.
//!
//! A copy of an archive has the same marker file as its original. So a node that reaches a copy looks healthy to itself,
//! and its backups are lost to a restore. Only the uploads that follow tell the two apart.
//!
//! A node looks at one keyspace of each other leader, and only after writes. So an idle cluster sends no request.

use std::{
    collections::BTreeMap,
    convert::Infallible,
    time::{Duration, Instant},
};

use holdfast_consensus::raft::NodeId;
use holdfast_keyspace::SYSTEM_GROUP;
use tokio::time::sleep;

use super::{BackupError, Backups, Leaders, target::Target, unless_stalled};
use crate::limits;

/// A revision that a leader has reported as archived, and that this node has not found.
#[derive(Clone, Debug, PartialEq)]
struct Doubt {
    history: String,
    revision: i64,
    since: Instant,
}

/// Returns the doubt that remains after a listing has ended at the revision `found`. `claim` is the leader's report,
/// from before that listing.
fn remaining(earlier: Option<Doubt>, claim: Doubt, found: i64) -> Option<Doubt> {
    // A leader withdraws its report when it notices a loss, or starts another history.
    let stands = |it: &Doubt| it.history == claim.history && it.revision <= claim.revision;
    let earlier = earlier.filter(stands);
    // A listing that only lags reaches each revision in the end. So the oldest open claim counts.
    let mut claims = earlier.into_iter().chain([claim]);
    claims.find(|it| it.revision > found)
}

#[derive(Default)]
struct Witness {
    /// The revision up to which this node has found each keyspace in the archive, by name.
    found: BTreeMap<String, i64>,
    doubts: BTreeMap<String, Doubt>,
}

/// Keeps the node's report of a missed upload up to date.
pub(super) async fn run(backups: &Backups, node: NodeId, leaders: &dyn Leaders) -> Infallible {
    let mut witness = Witness::default();
    loop {
        let pause = if witness.doubts.is_empty() {
            limits::BACKUP_CHECK_EVERY
        } else {
            limits::BACKUP_RETRY_AFTER
        };
        sleep(pause).await;
        let Some(target) = backups.targets.current() else {
            witness = Witness::default();
            *backups.missed_upload.lock() = None;
            continue;
        };
        // The probe of the target reports a store that fails.
        if let Err(error) = witness.look(backups, node, leaders, &target).await {
            tracing::debug!(%error, "the uploads of other nodes were not checked");
            continue;
        }
        let patience = if target.is_bucket() {
            limits::BACKUP_RETRY_AFTER
        } else {
            limits::BACKUP_LISTING_AGE_MAX
        };
        *backups.missed_upload.lock() = witness.problem(patience);
    }
}

impl Witness {
    /// Returns the keyspaces in doubt, or else one keyspace with new writes for each other leader.
    fn due(&mut self, backups: &Backups, node: NodeId) -> Vec<String> {
        if !self.doubts.is_empty() {
            return self.doubts.keys().cloned().collect();
        }
        let (mut by_leader, mut known) = (BTreeMap::new(), BTreeMap::new());
        for group in backups.keyspaces.served() {
            let found = self.found.get(group.keyspace()).copied().unwrap_or(1);
            known.insert(group.keyspace().to_owned(), found);
            let is_archived = group.id() != SYSTEM_GROUP && !group.raft().shared().is_kept();
            let leader = group.leadership().borrow().leader;
            let unseen = group.read().0.revisions.current - found;
            if let Some(leader) = leader.filter(|it| *it != node && is_archived && unseen > 0) {
                let busiest = by_leader.entry(leader).or_insert((0, String::new()));
                if unseen > busiest.0 {
                    *busiest = (unseen, group.keyspace().to_owned());
                }
            }
        }
        self.found = known;
        by_leader.into_values().map(|(_, name)| name).collect()
    }

    async fn look(
        &mut self,
        backups: &Backups,
        node: NodeId,
        leaders: &dyn Leaders,
        target: &Target,
    ) -> Result<(), BackupError> {
        let due = self.due(backups, node);
        if due.is_empty() {
            return Ok(());
        }
        let archive = unless_stalled(target.open()).await??.archive;
        let (reports, mut doubts) = (leaders.report().await, BTreeMap::new());
        for report in reports.into_iter().filter(|it| due.contains(&it.name)) {
            let backup = report.state.and_then(|it| it.backup);
            let Some(backup) = backup.filter(|it| !it.history.is_empty()) else {
                continue;
            };
            let history = archive.history(&report.name, &backup.history);
            let later = unless_stalled(history.changes_after(backup.revision - 1)).await??;
            let found = if later.is_empty() {
                let newest = unless_stalled(history.newest_object()).await??;
                newest.map_or(0, |it| it.through)
            } else {
                backup.revision
            };
            let claim = Doubt {
                history: backup.history,
                revision: backup.revision,
                since: Instant::now(),
            };
            let doubt = remaining(self.doubts.get(&report.name).cloned(), claim, found);
            self.found.insert(report.name.clone(), found);
            doubts.extend(doubt.map(|it| (report.name, it)));
        }
        self.doubts = doubts;
        Ok(())
    }

    fn problem(&self, patience: Duration) -> Option<String> {
        let mut doubts = self.doubts.iter();
        let (name, doubt) = doubts.find(|(_, it)| it.since.elapsed() >= patience)?;
        Some(format!(
            "it does not find revision {} of {name:?} at backup.to, although the leader has archived it; give all nodes \
             the same share, or the same S3 endpoint",
            doubt.revision
        ))
    }
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

    use super::*;

    fn claim(history: &str, revision: i64, since: Instant) -> Doubt {
        let history = history.to_owned();
        Doubt {
            history,
            revision,
            since,
        }
    }

    #[test]
    fn a_doubt_grows_older_than_the_lag_of_the_listing_only_in_a_copy() {
        let start = Instant::now();
        for seed in 0..200 {
            let rng = &mut StdRng::seed_from_u64(seed);
            let (lag, is_copy) = (rng.random_range(0..5), rng.random::<bool>());
            let (mut archived, mut doubt, mut age_max) = (vec![2], None, 0);
            for step in 1..40_usize {
                archived.push(archived[step - 1] + rng.random_range(i64::from(step == 10)..3));
                let listed_at = step.saturating_sub(lag);
                let found = archived[if is_copy { listed_at.min(9) } else { listed_at }];
                let now = start + Duration::from_secs(step as u64);
                doubt = remaining(doubt, claim("h", archived[step], now), found);
                let age = doubt.as_ref().map_or(0, |it| (now - it.since).as_secs());
                age_max = age_max.max(age);
            }
            assert_eq!(age_max > lag as u64, is_copy, "seed {seed}");
        }
    }

    #[test]
    fn a_doubt_ends_when_the_leader_withdraws_its_report() {
        let now = Instant::now();
        let earlier = || Some(claim("h", 9, now));
        assert_eq!(remaining(earlier(), claim("h", 9, now), 5), earlier());
        assert_eq!(remaining(earlier(), claim("h", 0, now), 0), None);
        assert_eq!(remaining(earlier(), claim("next", 5, now), 5), None);
    }
}

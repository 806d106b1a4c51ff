//! `mirror --keep-revisions`: applies each revision of the source as exactly one revision of the destination.
//!
//! ```text
//!   empty Holdfast keyspace ── seed ──────────────┐
//!                                                 ├─▶ claim ─▶ follow ─▶ --switch: quiet, compare, exit
//!   destination at R ── equals the source at R? ──┘
//! ```
//!
//! - The destination's revision is the mirror's position, so the mirror stores nothing.
//! - Each revision of the destination is either written by this process, or checked against the same revision of the
//!   source. That one rule covers a write with an unknown outcome, an earlier mirror, and a foreign write (one by
//!   another client).
//! - Leases and compactions do not create a revision. The mirror copies them once per `TICK`.
//! - If leases have expired in the destination, [`lapse`] empties it, and the mirror starts again.

mod apply;
mod claim;
mod compare;
mod history;
mod lapse;
mod leases;
mod replay;
mod seed;
mod switch;

use std::mem;

use holdfast_client::{Client, Error, ErrorKind, KeyValue};
use serde_json::json;
use tokio::time::{Instant, sleep, sleep_until};

use self::{claim::Claim, history::Revisions, leases::Leases, replay::Accepted, switch::Switch};
use super::{
    MirrorArgs, TICK, plan,
    progress::Progress,
    read::{self, current_revision},
    rollback,
};
use crate::exit::{Code, Failure, warn};

/// The advice in error messages for when the destination cannot follow the source any more.
const START_AGAIN: &str = "Start with a Holdfast keyspace that was never written to, or with an etcd that is restored \
                           from a new snapshot of the source";

/// A running mirror. Both stores have the same revisions up to `revision`.
struct Lockstep<'a> {
    args: &'a MirrorArgs,
    progress: Progress<'a>,
    source: Client,
    destination: Client,
    leases: Leases,
    /// The state of `--switch`. `None` without that option.
    switch: Option<Switch>,
    revision: i64,
    /// The highest revision that the source is known to have.
    latest_revision: i64,
    /// The last revision at which all keys were compared, and the number of those keys.
    compared: Option<(i64, u64)>,
    /// The source's last compact revision that the mirror has also applied to the destination, or 1.
    compact_revision: i64,
    /// The newest key version read from the source. If the source still has it, the source was not rolled back.
    witness: Option<KeyValue>,
    /// The number of keys that were written or deleted.
    changes: u64,
    accepted: Accepted,
    /// Whether a revision of the destination differs from the same revision of the source.
    has_diverged: bool,
    /// How often expired leases have forced a new copy since the mirror last followed the source.
    lapses: u32,
}

/// The reason why a mirror ends without an error.
enum End {
    CaughtUp,
    TakenOver,
    Equal { keys: u64, leases: usize },
}

pub(super) async fn run<'a>(
    source: Client,
    destination: Client,
    args: &'a MirrorArgs,
    progress: Progress<'a>,
) -> Result<Code, Failure> {
    let mut mirror = Lockstep {
        args,
        progress,
        leases: Leases::new(source.clone(), destination.clone()),
        switch: args.switch.then(|| Switch::new(&source, args.quiet_for)),
        source,
        destination,
        revision: 0,
        latest_revision: 0,
        compared: None,
        compact_revision: 1,
        witness: None,
        changes: 0,
        accepted: Accepted::default(),
        has_diverged: false,
        lapses: 0,
    };
    match mirror.run().await.map_err(explain)? {
        End::CaughtUp => mirror.report_position(true)?,
        End::TakenOver if args.switch || args.once => {
            return Err(stop("another mirror has taken over"));
        }
        End::TakenOver => warn("another mirror has taken over"),
        End::Equal { keys, leases } => {
            leases::revoke(&mirror.destination, leases::ONLY_A_COPY).await?;
            mirror.report_equal(keys, leases)?;
        }
    }
    Ok(Code::Ok)
}

impl Lockstep<'_> {
    async fn run(&mut self) -> Result<End, Failure> {
        loop {
            let end = self.start_and_follow().await;
            if !mem::take(&mut self.has_diverged) || !self.recover_from_lapse().await? {
                return end;
            }
        }
    }

    async fn start_and_follow(&mut self) -> Result<End, Failure> {
        let mut claim = self.start().await?;
        let end = self.follow_with_retries(&mut claim).await;
        claim.release().await;
        end
    }

    /// Makes sure that the destination is a copy of the source at some revision, and that no other mirror writes to it.
    async fn start(&mut self) -> Result<Claim, Failure> {
        if Claim::is_held(&self.source).await? {
            return Err(stop(
                "a mirror writes to the source, or did so in the last seconds; end it with --switch first",
            ));
        }
        let seeded = self.seed_if_empty().await?;
        self.leases.adopt().await?;
        self.revision = match seeded {
            Some(revision) => revision,
            None => current_revision(&self.destination).await?,
        };
        self.read_source_revision().await?;
        if self.revision > self.latest_revision {
            self.has_diverged = true;
            return Err(stop(format!(
                "the destination is at revision {}, which the source has not reached. Is the direction right? \
                 {START_AGAIN}",
                self.revision
            )));
        }
        if seeded.is_none() {
            // Compare the keys before taking over the destination, so that a mistaken command does not stop a working
            // mirror.
            let compared = self.compare_keys().await;
            self.has_diverged = matches!(compared, Err(Failure::Stopped(..)));
            compared?;
        }
        let claim = Claim::take(&self.destination).await?;
        self.leases.adopt().await?;
        Ok(claim)
    }

    async fn follow_with_retries(&mut self, claim: &mut Claim) -> Result<End, Failure> {
        let goal = if self.args.once {
            self.latest_revision
        } else {
            i64::MAX
        };
        loop {
            match self.follow(claim, goal).await {
                Err(Failure::Request(error)) if !self.args.once && is_passing(&error) => {
                    warn(format_args!("{error}; trying again"));
                }
                end => return end,
            }
            sleep(TICK).await;
        }
    }

    async fn follow(&mut self, claim: &mut Claim, goal: i64) -> Result<End, Failure> {
        let mut revisions = Revisions::after(&self.source, self.revision).await?;
        let mut next_tick = Instant::now();
        loop {
            if Instant::now() >= next_tick || self.revision >= goal {
                if let Some(end) = self.tick(claim, goal).await? {
                    return Ok(end);
                }
                next_tick = Instant::now() + TICK;
            }
            tokio::select! {
                waiting = revisions.waiting() => self.apply(waiting?).await?,
                () = sleep_until(next_tick) => {}
            }
        }
    }

    /// Checks both stores, and copies leases and compactions, which do not create revisions.
    async fn tick(&mut self, claim: &mut Claim, goal: i64) -> Result<Option<End>, Failure> {
        if !claim.keep().await? {
            return Ok(Some(End::TakenOver));
        }
        self.check_source().await?;
        self.check_destination().await?;
        self.leases.copy(self.revision).await?;
        self.copy_compaction().await?;
        self.lapses = 0;
        if self.revision >= goal {
            return Ok(Some(End::CaughtUp));
        }
        self.report_position(true)?;
        self.try_switch().await
    }

    async fn read_source_revision(&mut self) -> Result<(), Failure> {
        self.latest_revision = current_revision(&self.source).await?;
        if let Some(switch) = &mut self.switch {
            switch.observe(self.latest_revision).await?;
        }
        Ok(())
    }

    async fn check_source(&mut self) -> Result<(), Failure> {
        self.read_source_revision().await?;
        if self.latest_revision >= self.revision
            && rollback::has_witness(&self.source, &mut self.witness).await?
        {
            return Ok(());
        }
        Err(stop(format!(
            "the source has gone back: it is at revision {}, and lacks writes that were mirrored up to revision {}. \
             {START_AGAIN}",
            self.latest_revision, self.revision
        )))
    }

    /// Repeats the source's compaction in the destination, which has no clients yet that would compact it.
    async fn copy_compaction(&mut self) -> Result<(), Failure> {
        let compacted = read::compaction_above(&self.source, self.compact_revision).await?;
        let Some(revision) = compacted.filter(|revision| *revision <= self.revision) else {
            return Ok(());
        };
        match self.destination.compact(revision).await {
            Err(error) if !matches!(error.kind(), ErrorKind::Compacted) => return Err(error.into()),
            _ => self.compact_revision = revision,
        }
        Ok(())
    }

    fn report_position(&mut self, urgent: bool) -> Result<(), Failure> {
        let (revision, latest) = (self.revision, self.latest_revision);
        self.progress
            .position(revision, latest, self.changes, urgent)
    }

    fn report(
        &mut self,
        text: String,
        mut fields: serde_json::Value,
        urgent: bool,
    ) -> Result<(), Failure> {
        fields["revision"] = json!(self.revision);
        fields["changes"] = json!(self.changes);
        self.progress.report(text, fields, urgent)
    }
}

fn stop(why: impl Into<String>) -> Failure {
    Failure::Stopped(Code::Failed, why.into())
}

/// Returns whether the error is temporary, so that the mirror can go on. The failed write may have taken effect.
fn is_passing(error: &Error) -> bool {
    error.is_retryable()
        || matches!(
            error.kind(),
            ErrorKind::RetryForgotten(_) | ErrorKind::LeaseNotFound
        )
}

fn is_compacted(error: &Error) -> bool {
    matches!(
        error.kind(),
        ErrorKind::Compacted | ErrorKind::WatchCompacted { .. }
    )
}

fn explain(failure: Failure) -> Failure {
    match failure {
        Failure::Request(error) if is_compacted(&error) => stop(format!(
            "a revision that the mirror needs is gone: {error}. {START_AGAIN}"
        )),
        other => other,
    }
}

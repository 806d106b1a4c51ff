//! `rolling-restart`: runs the user's restart command for one node at a time.
//!
//! ```text
//!   all healthy? ─▶ command ─▶ back and caught up? ─▶ all healthy for a while? ─▶ canary's verdict ─▶ next node
//!                      └───────────────┴──────────────────────┴──────────────────────────┴─▶ undo command, stop
//! ```
//!
//! [`coverage`] decides which nodes are canaries. A node that has failed as a canary before is always one.

mod coverage;
mod plan;
mod restart;
mod verdicts;

use std::{
    collections::BTreeSet,
    ffi::{OsStr, OsString},
    time::{Duration, Instant},
};

use clap::Args;
use holdfast_client::{Client, ServerKind, proto::v1::Node};
use holdfast_tls::Dialer;

use self::{
    coverage::{Coverage, Duties},
    plan::{Outcome, Past, Step},
    restart::{NOTHING_MORE, Restart, current},
};
use super::{
    canary::{self, Before, Canary, Verdict},
    feature::is_unsupported,
    readiness::{ClusterState, require_own_urls},
    slo::require_budgets,
    start_command::quote,
    waiting::Waiter,
};
use crate::{
    args::duration,
    exit::{Code, Failure, warn},
    output::Screen,
    signals::Signals,
};

pub const EXAMPLES: &str = r#"The command runs in `sh`. It gets the node in NODE_ID, NODE_NAME, NODE_ZONE,
NODE_HOST, NODE_CLIENT_URL and NODE_PEER_URL.

Examples:
  holdfastctl rolling-restart --dry-run \
    --command 'ssh "$NODE_HOST" sudo systemctl restart holdfast'"#;

/// The longest time by which an event delays the roll.
const RECORD_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
pub struct RollingRestartArgs {
    /// The shell command that restarts one node
    #[arg(long, value_name = "CMD")]
    command: OsString,
    /// The shell command that takes the change back and restarts the node, if that node fails its checks
    #[arg(long, value_name = "CMD")]
    undo_command: Option<OsString>,
    /// How long the canary serves and leads before it is judged
    #[arg(long, default_value = "30s", value_parser = duration, value_name = "TIME")]
    canary_time: Duration,
    /// Also stop if a check of the canary has too little evidence, as with too few requests
    #[arg(long)]
    require_evidence: bool,
    /// Judge no node as a canary. This also clears the bad verdict of an earlier roll on each restarted node
    #[arg(long, conflicts_with_all = ["canary_time", "require_evidence"])]
    no_canary: bool,
    /// Check the cluster and print the order of the nodes, but run no command
    #[arg(long)]
    dry_run: bool,
    /// Restart even if the error budget of a keyspace is exhausted
    #[arg(long)]
    ignore_budget: bool,
    /// Restart only these nodes, given by name or id [default: all]
    #[arg(long, value_delimiter = ',', value_name = "NODE,...")]
    nodes: Vec<String>,
    /// How long the cluster must stay healthy after each node
    #[arg(long, default_value = "5s", value_parser = duration, value_name = "TIME")]
    settle: Duration,
    /// How long a problem may last before it stops the restart
    #[arg(long, default_value = "30s", value_parser = duration, value_name = "TIME")]
    grace: Duration,
    /// Timeout for the command, and separately for the node to come back and catch up
    #[arg(long, default_value = "10m", value_parser = duration, value_name = "TIME")]
    wait_timeout: Duration,
}

struct Roll<'a> {
    client: &'a Client,
    dialer: &'a Dialer,
    args: &'a RollingRestartArgs,
    signals: Signals,
}

/// How far the change has come.
#[derive(Default)]
struct Progress {
    /// The risks that the cluster had when it was first seen healthy.
    known_risks: Option<BTreeSet<String>>,
    changed: BTreeSet<u64>,
    coverage: Coverage,
}

pub async fn run(
    client: &Client,
    dialer: &Dialer,
    args: &RollingRestartArgs,
    screen: &mut Screen,
) -> Result<Code, Failure> {
    if client.server_kind() == ServerKind::Etcd {
        return Err(Failure::usage("rolling-restart works only with Holdfast"));
    }
    let roll = Roll {
        client,
        dialer,
        args,
        signals: Signals::catch("the command may still run")?,
    };
    let (mut plan, progress) = roll.unless_signalled(roll.plan()).await?;
    if !plan.iter().any(|step| step.is_sick) {
        roll.check_budgets().await?;
    }
    let mut result = Ok(());
    if !args.dry_run {
        result = roll.all(&mut plan, progress).await;
    }
    let shown = plan::show(&plan, args.dry_run, screen).and_then(|()| screen.flush());
    let left = plan.iter().filter(|step| step.outcome != Outcome::Passed);
    let left: Vec<&str> = left.map(|step| step.name.as_str()).collect();
    if result.is_err() && !left.is_empty() {
        let left = quote(&left.join(","));
        warn(format_args!(
            "stopped; to continue later, run the command with --nodes {left}"
        ));
    }
    // A closed output must not hide a failure.
    let result = result.map_err(|failure| plan::with_effects(failure, &plan));
    result.and(shown).map(|()| Code::Ok)
}

impl Roll<'_> {
    async fn unless_signalled<T>(
        &self,
        work: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        self.signals.race(work).await.unwrap_or_else(|| {
            let code = self.signals.received().unwrap_or(Code::Interrupted);
            Err(Failure::Stopped(code, NOTHING_MORE.to_owned()))
        })
    }

    async fn check_budgets(&self) -> Result<(), Failure> {
        if self.args.ignore_budget {
            return Ok(());
        }
        self.unless_signalled(require_budgets(self.client)).await
    }

    /// Makes the plan, once the cluster can spare its first node.
    async fn plan(&self) -> Result<(Vec<Step>, Progress), Failure> {
        let past = Past::fetch(&self.client.with_timeout(RECORD_TIMEOUT)).await;
        let make = |cluster: &ClusterState| plan::make(cluster, &self.args.nodes, &past);
        // Restarting a node that is already down cannot break a quorum, so do not wait for a healthy cluster.
        if let Ok(cluster) = ClusterState::fetch(self.client).await {
            require_own_urls(&cluster.nodes)?;
            let plan = make(&cluster)?;
            if plan.iter().any(|step| cluster.is_down(step.node.id)) {
                return Ok((plan, Progress::default()));
            }
        }
        let problem = match self
            .until_healthy(None, Duration::ZERO, "no node was touched")
            .await
        {
            Ok(cluster) => {
                let progress = Progress {
                    known_risks: Some(cluster.risks()),
                    ..Progress::default()
                };
                let plan = make(&cluster)?;
                if !self.args.no_canary {
                    past.check_covered(&cluster, &plan)?;
                }
                return Ok((plan, progress));
            }
            Err(problem) => problem,
        };
        // The cluster is still unhealthy. If a single node is the cause, restarting that node may repair it.
        if let Ok(cluster) = ClusterState::fetch(self.client).await {
            let plan = make(&cluster)?;
            if plan.iter().any(|step| step.is_sick) {
                return Ok((plan, Progress::default()));
            }
        }
        Err(problem)
    }

    async fn all(&self, plan: &mut [Step], mut progress: Progress) -> Result<(), Failure> {
        let (count, sick) = (plan.len(), plan.iter().filter(|step| step.is_sick).count());
        for (step, number) in plan.iter_mut().zip(1..) {
            if number > 1 && !step.is_sick {
                self.check_budgets().await?;
            }
            let prepared = async {
                let before = Before::ask(self.client, self.dialer, &step.node, &step.failed_checks);
                let (mut before, mut restart) = tokio::join!(before, self.prepare(step));
                let may_be_canary = !self.args.no_canary && !progress.coverage.has_clients();
                if may_be_canary && step.has_clients && !step.is_sick {
                    before
                        .measure_load(self.client, self.dialer, &step.node)
                        .await;
                    restart = self.prepare(step).await;
                }
                Ok((before, restart))
            };
            let (before, restart) = self.unless_signalled(prepared).await?;
            let (label, zone) = (&step.label, &step.node.zone);
            warn(format_args!(
                "restarting {label} in {zone} ({number} of {count})"
            ));
            self.record(step, format!("restarts, as node {number} of {count}"))
                .await;
            step.outcome = Outcome::Changed;
            // A signal does not interrupt the user's restart command, because that could leave the node stopped.
            let status = restart.run(&self.args.command, step).await?;
            let checked = self.unless_signalled(async {
                Failure::check_child(status)?;
                restart.until_returned(step).await?;
                step.took = Some(restart.begun.elapsed());
                progress.changed.insert(step.node.id);
                // Skip the health check while other nodes that were down still wait for their restart. It could not
                // pass.
                if number < sick {
                    return self.check_data(step, &progress).await;
                }
                self.check(step, before, &mut progress).await
            });
            if let Err(failure) = checked.await {
                self.undo_after(&failure, step).await;
                let what = match step.outcome {
                    Outcome::Undone => verdicts::WAS_UNDONE,
                    _ => verdicts::WAS_NOT_UNDONE,
                };
                self.record(step, format!("{what}: {failure}")).await;
                return Err(failure);
            }
            step.outcome = Outcome::Passed;
            let mut text = verdicts::IS_BACK.to_owned();
            if !step.findings.is_empty() {
                text += &format!(
                    "; its verdict as a canary is {}",
                    canary::worst(&step.findings)
                );
            }
            self.record(step, text).await;
        }
        Ok(())
    }

    /// Adds an event to the cluster. A roll must work without that: on an older version, or to regain a quorum.
    async fn record(&self, step: &Step, text: String) {
        let quick = self.client.with_timeout(RECORD_TIMEOUT);
        if let Err(error) = quick.admin().record_roll(&step.name, &text).await
            && !is_unsupported(&error)
        {
            warn(format_args!(
                "warning: the cluster's events may lack this step: {error}"
            ));
        }
    }

    async fn prepare(&self, step: &Step) -> Restart<'_> {
        Restart::prepare(
            self.client,
            &step.node,
            self.args.grace,
            self.args.wait_timeout,
        )
        .await
    }

    /// Checks the cluster after a node has returned, and judges that node if it is a canary.
    async fn check(
        &self,
        step: &mut Step,
        before: Before,
        progress: &mut Progress,
    ) -> Result<(), Failure> {
        const WORSE: &str = "the cluster is not healthy; no further node was touched";
        let returned_at = Instant::now();
        let risks = progress.known_risks.as_ref();
        let cluster = self.until_healthy(risks, self.args.settle, WORSE).await?;
        let risks = progress.known_risks.get_or_insert_with(|| cluster.risks());

        let node = current(&cluster, &step.node).unwrap_or(&step.node);
        let keyspaces = cluster.keyspaces_on(node.id);
        let duties = Duties {
            groups: keyspaces.iter().map(|it| it.group_id).collect(),
            can_lead: cluster.keyspace_to_lead(node).is_some(),
            has_clients: step.has_clients,
        };
        let is_canary = progress.coverage.needs_canary(&duties) || !step.failed_checks.is_empty();
        if self.args.no_canary {
            return Ok(());
        }
        // Each node has its own addresses, so no canary can stand for another node here.
        step.findings = before.lost_addresses(self.dialer, node).await;
        let has_findings = !step.findings.is_empty();
        if has_findings && (!is_canary || canary::worst(&step.findings) == Verdict::Bad) {
            self.act_on_verdict(step)?;
        }
        if !is_canary {
            return Ok(());
        }
        let canary = self.canary(&cluster, node, &progress.changed, returned_at);
        step.findings.extend(canary.judge(before).await);
        self.act_on_verdict(step)?;
        progress.coverage.add(duties, &step.findings);
        // Check the cluster's health again, because another node may have failed meanwhile.
        self.until_healthy(Some(risks), Duration::ZERO, WORSE)
            .await
            .map(drop)
    }

    /// Keeps nodes that were down from outvoting the good copy together.
    async fn check_data(&self, step: &mut Step, progress: &Progress) -> Result<(), Failure> {
        if self.args.no_canary {
            return Ok(());
        }
        let cluster = ClusterState::fetch(self.client).await?;
        let node = current(&cluster, &step.node).unwrap_or(&step.node);
        let canary = self.canary(&cluster, node, &progress.changed, Instant::now());
        step.findings = canary.judge_data().await;
        self.act_on_verdict(step)
    }

    fn canary<'a>(
        &'a self,
        cluster: &'a ClusterState,
        node: &'a Node,
        changed: &'a BTreeSet<u64>,
        returned_at: Instant,
    ) -> Canary<'a> {
        Canary {
            client: self.client,
            dialer: self.dialer,
            cluster,
            node,
            changed,
            returned_at,
            time: self.args.canary_time,
            hash_timeout: self.args.wait_timeout,
        }
    }

    fn act_on_verdict(&self, step: &Step) -> Result<(), Failure> {
        for finding in &step.findings {
            let (check, verdict) = (&finding.check, finding.verdict);
            warn(format_args!("  {check}: {verdict}: {}", finding.evidence));
        }
        let verdict = canary::worst(&step.findings);
        let causes = step.findings.iter().filter(|it| it.verdict == verdict);
        let causes = Vec::from_iter(causes.map(|it| it.check.as_str())).join(", ");
        let text = format!(
            "the verdict on the canary {} is {verdict} ({causes})",
            step.label
        );
        match verdict {
            Verdict::Good => warn(text),
            Verdict::Unknown if !self.args.require_evidence => {
                warn(format_args!(
                    "{text}; going on, which --require-evidence would prevent"
                ));
            }
            Verdict::Unknown | Verdict::Bad => {
                return Err(Failure::Stopped(
                    Code::AtRisk,
                    format!("{text}; {NOTHING_MORE}"),
                ));
            }
        }
        Ok(())
    }

    /// Runs the undo command if there is one, unless a person has stopped the restart.
    async fn undo_after(&self, failure: &Failure, step: &mut Step) {
        let (Some(command), None) = (&self.args.undo_command, self.signals.received()) else {
            if canary::worst(&step.findings) == Verdict::Bad {
                warn(format_args!(
                    "{} still has the change; take it back before you continue",
                    step.label
                ));
            }
            return;
        };
        // Do not undo the change: it has repaired this node, and other nodes caused the failed check.
        if step.is_sick && step.took.is_some() && step.findings.is_empty() {
            return;
        }
        warn(format_args!(
            "undoing the change of {}: {failure}",
            step.label
        ));
        match self.undo(command, step).await {
            Ok(()) => step.outcome = Outcome::Undone,
            Err(why) => warn(format_args!(
                "{} may still have the change: {why}",
                step.label
            )),
        }
    }

    async fn undo(&self, command: &OsStr, step: &Step) -> Result<(), Failure> {
        self.unless_signalled(self.until_spared(step)).await?;
        let restart = self.prepare(step).await;
        Failure::check_child(restart.run(command, step).await?)?;
        self.unless_signalled(restart.until_returned(step)).await
    }

    /// Waits until no keyspace needs this node for its quorum.
    async fn until_spared(&self, step: &Step) -> Result<(), Failure> {
        let waiter = Waiter::new("checking the other nodes".to_owned(), self.args.grace);
        let mut waiter = waiter.on_timeout(Code::AtRisk, "the undo command was not run");
        loop {
            let reason = match ClusterState::fetch(self.client).await {
                Ok(cluster) => {
                    let node = current(&cluster, &step.node).unwrap_or(&step.node);
                    if cluster.is_down(node.id) || cluster.has_quorums_without(node.id) {
                        return Ok(());
                    }
                    format!("a keyspace has no quorum without {}", step.label)
                }
                Err(error) => error.to_string(),
            };
            waiter.pause(reason).await?;
        }
    }

    /// Waits until the cluster has had no problem for `settle`. A risk that is not among `known_risks` is a problem.
    async fn until_healthy(
        &self,
        known_risks: Option<&BTreeSet<String>>,
        settle: Duration,
        advice: &'static str,
    ) -> Result<ClusterState, Failure> {
        let title = "checking the cluster".to_owned();
        // A problem may last for `--grace` before the healthy time of `--settle` starts, so the timeout includes both.
        let waiter = Waiter::new(title, self.args.grace + 2 * settle);
        let mut waiter = waiter.on_timeout(Code::AtRisk, advice);
        let mut healthy_since = None;
        let mut last_problem = None;
        loop {
            let problem = match ClusterState::fetch(self.client).await {
                Ok(cluster) => {
                    let mut problems: Vec<_> =
                        cluster.problems().into_iter().map(|p| p.text).collect();
                    if let Some(known) = known_risks.filter(|_| problems.is_empty()) {
                        problems.extend(cluster.risks().difference(known).next().cloned());
                    }
                    if problems.is_empty()
                        && healthy_since.get_or_insert_with(Instant::now).elapsed() >= settle
                    {
                        return Ok(cluster);
                    }
                    (!problems.is_empty()).then(|| problems.join("; "))
                }
                Err(error) if error.is_retryable() => Some(error.to_string()),
                Err(error) => return Err(error.into()),
            };
            let reason = match (problem, &last_problem) {
                (Some(problem), _) => {
                    healthy_since = None;
                    last_problem.insert(problem).clone()
                }
                (None, None) => "it must stay healthy for a moment".to_owned(),
                (None, Some(last)) => format!("it must stay healthy after this problem: {last}"),
            };
            waiter.pause(reason).await?;
        }
    }
}

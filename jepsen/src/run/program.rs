//! Executes a run with a tester's own program in place of a workload.
//!
//! ```text
//!   relay ─▶ program ─────────────────────────────────▶ exit, or SIGTERM after its grace ─▶ hazards
//!               └─▶ nemeses, until it exits or the time is up ─▶ heal all
//! ```

use std::{sync::Arc, time::Duration};

use holdfast_client::DEFAULT_KEYSPACE;
use tokio::sync::watch;

use super::{
    Observed, Options, RunError, calm,
    conclusion::Aftermath,
    leaders, nemeses,
    scenario::{ClusterKind, Scenario},
    start_nemeses,
};
use crate::{
    cluster::{Cluster, target::Target},
    evidence::program::{Excuse, Hazard, ProgramRun},
    history::jsonl::Recorder,
    program::{
        args::ProgramArgs, hazards, nemesis::Nemesis, orders::Orders, process::Program,
        relay::Relay, switchboard::Switchboard,
    },
};

/// The timeout of a request with which a nemesis revokes or compacts.
const OPERATOR_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs `command` under the faults of the scenario. `interrupted` ends it early. Faults are healed in either case.
pub(super) async fn run(
    command: &str,
    scenario: &Scenario,
    options: &Options,
    cluster: Arc<dyn Cluster>,
    recorder: Arc<Recorder>,
    mut interrupted: watch::Receiver<bool>,
) -> Result<Observed, RunError> {
    let (args, nodes) = (&scenario.program, cluster.nodes());
    let shared = nemeses(options, &cluster, &recorder)?;
    let observer = shared.active.observer();
    let is_holdfast = cluster.describe().target == Target::Holdfast.to_string();
    if is_holdfast {
        leaders::until_all_are_led(observer)
            .await
            .map_err(RunError::Setup)?;
    }
    let mut operator = crate::tls::client()
        .endpoints(nodes.iter().map(|node| &node.direct))
        .discover(false)
        .timeout(OPERATOR_TIMEOUT)
        .connect_lazy()?;
    if is_holdfast {
        // Name the keyspace, because the operator's user may also have another default keyspace.
        operator = operator.keyspace(DEFAULT_KEYSPACE)?;
    }
    let prefix = args.exec_prefix.as_deref().unwrap_or_default();
    let board = Arc::new(Switchboard::new(
        prefix,
        options.settings.seed,
        recorder.clone(),
    ));
    let relay = Relay::start(nodes, board.clone(), &options.dir).await;
    let relay = relay.map_err(|error| RunError::Setup(format!("{error:#}")))?;
    let may_compact = scenario.cluster != ClusterKind::Existing;
    let orders = Orders::start(shared.clone(), board.clone(), operator.clone(), may_compact).await;
    let orders = orders.map_err(|error| RunError::Setup(error.to_string()))?;
    let program = Program::start(
        command,
        &relay.endpoints,
        &relay.tls,
        &orders.url,
        &options.dir,
        board.clone(),
    );
    let mut program = program.map_err(|error| RunError::Setup(error.to_string()))?;

    let (stop_polls, polls_stopped) = watch::channel(false);
    let leaders = tokio::spawn(leaders::watch_leaders(
        observer.clone(),
        recorder.clone(),
        is_holdfast,
        polls_stopped,
    ));
    let (stop_nemeses, nemeses_stopped) = watch::channel(false);
    let mut tasks = start_nemeses(options, &shared, &nemeses_stopped);
    for fault in scenario.program_faults() {
        tasks.spawn(
            Nemesis::new(
                fault,
                shared.clone(),
                board.clone(),
                operator.clone(),
                nemeses_stopped.clone(),
            )
            .run(),
        );
    }
    let calm = calm(options.time);
    follow(
        &mut program,
        options.time.saturating_sub(calm),
        &mut interrupted,
    )
    .await;
    stop_nemeses.send_replace(true);
    let heal = async {
        while let Some(ended) = tasks.join_next().await {
            ended?;
        }
        Ok::<_, RunError>(shared.active.heal_all().await)
    };
    options.stage.enter("waiting until the program exits");
    let patience = calm.saturating_add(args.exec_grace);
    let (healed, ()) = tokio::join!(heal, follow(&mut program, patience, &mut interrupted));
    let (ending, output) = program.finish().await;
    drop(relay);
    stop_polls.send_replace(true);

    let mut shortcomings = Vec::from_iter(
        healed?
            .err()
            .map(|error| format!("not everything could be healed: {error}")),
    );
    shortcomings.extend(
        interrupted
            .borrow()
            .then(|| "it was interrupted".to_owned()),
    );
    shortcomings.extend(orders.finish().await?);
    let crashed = shared.active.ended_by_themselves().await.into_iter();
    shortcomings.extend(crashed.map(|(node, why)| format!("node {node}: {why}")));
    let hazards = find_hazards(&board, args);
    let (connections, calls) = board.counts();
    let leaders = leaders.await?;
    let path = options.dir.join("history.jsonl");
    Ok(Observed {
        history: recorder
            .finish()
            .map_err(|error| RunError::File { path, error })?,
        aftermath: Aftermath {
            shortcomings,
            ..Aftermath::default()
        },
        keyspaces: Vec::new(),
        leaders,
        incident_outage_ms: None,
        program: Some(ProgramRun {
            command: command.to_owned(),
            ending,
            connections,
            calls,
            output,
            hazards_found: hazards.len() as u64,
            hazards,
            coverage: Some(board.coverage()),
            accepts_unread_calls: args.accepts_unread_calls(),
        }),
    })
}

async fn follow(program: &mut Program, time: Duration, interrupted: &mut watch::Receiver<bool>) {
    tokio::select! {
        () = program.follow(time) => {}
        _ = interrupted.wait_for(|yes| *yes) => {}
    }
}

/// Returns the hazards of all keyspaces, in the order of their time.
fn find_hazards(board: &Switchboard, args: &ProgramArgs) -> Vec<Hazard> {
    let mut all = Vec::new();
    for (keyspace, facts) in board.take_facts() {
        for mut hazard in hazards::find(&facts) {
            hazard.keyspace.clone_from(&keyspace);
            if args.accepts(&hazard) {
                hazard.excuse.get_or_insert(Excuse::Accepted);
            }
            all.push(hazard);
        }
    }
    all.sort_by_key(Hazard::at_ns);
    all
}

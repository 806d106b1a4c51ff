//! `bench zones`: measures the latency from a client in each zone to a keyspace whose home is in each zone.
//!
//! ```text
//!   client in zone-a ─▶ node in zone-a ─┬─▶ keyspace at home in zone-a
//!                                       ├─▶ keyspace at home in zone-b      for every zone that is near
//!                                       └─▶ …
//! ```
//!
//! Each client uses only a node in its own zone, as real clients should. So the command measures the zones whose nodes
//! are near this machine: all zones of `holdfast dev --rtt`, or the local zone of a real cluster. Clients pause between
//! requests, so the result is latency and not throughput.
//!
//! The command creates one temporary keyspace per zone, and drops them at the end.

mod report;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::{Duration, Instant},
};

use futures_util::future::{join_all, try_join_all};
use holdfast_client::{
    Client, Effect, Error, ErrorKind,
    proto::v1::{Keyspace, KeyspaceSettings, Node},
};
use tokio::time::{sleep, timeout};

use super::{Keys, Op, Signals, Tally, Target, wire::Wire};
use crate::{
    args::{Global, ZonesArgs},
    exit::{Code, Failure, warn},
    output::Screen,
};

/// A node that answers within this time counts as being in this machine's zone. Other zones take longer.
const NEAR: Duration = Duration::from_millis(5);
/// The number of requests that measure whether a node is near.
const NEAR_PROBES: usize = 10;
/// A client pauses this long after each response, so that its requests do not queue behind each other.
const PAUSE: Duration = Duration::from_millis(2);
/// The longest wait until a new keyspace has its leader in its home zone.
const HOME_WITHIN: Duration = Duration::from_secs(30);
/// The interval between checks of a new keyspace's leader.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The measurements for one pair of client zone and home zone.
struct Cell {
    client: String,
    home: String,
    /// The round trip to the leader plus the leader's round trip to its nearest quorum, as the nodes measure them.
    distance: Option<Duration>,
    puts: Tally,
    gets: Tally,
    serializable_gets: Tally,
}

/// A temporary keyspace with its home in `zone`.
struct Home {
    zone: String,
    keyspace: Keyspace,
    leader: u64,
}

/// Round-trip times, by the ids of the measuring node and its peer.
type Distances = BTreeMap<(u64, u64), Duration>;

pub async fn run(global: &Global, args: &ZonesArgs, screen: &mut Screen) -> Result<Code, Failure> {
    let client = Client::builder()
        .endpoints(&global.endpoints)
        .tls(global.tls())
        .timeout(global.timeout)
        .connect_timeout(global.timeout);
    let client = client.connect().await?;
    client.check_endpoints().await?;
    let nodes = client.admin().nodes().await?;
    let near = near(global, &nodes).await?;
    let distances = distances(&client, &nodes).await;
    let zones: BTreeSet<&str> = nodes.iter().map(|node| node.zone.as_str()).collect();
    let prefix = format!("bench-{:08x}-", rand::random::<u32>());
    let signals = Signals::catch(&format!(
        "keyspaces {prefix}* remain; `keyspace drop` removes them"
    ))?;
    let names: Vec<_> = (1..=zones.len())
        .map(|at| format!("{prefix}{at}"))
        .collect();
    // A signal does not cancel these requests: a keyspace could otherwise appear after the cleanup.
    let created = names.iter().zip(&zones);
    let created = join_all(created.map(|(name, zone)| create(&client, name, zone))).await;
    let measured = async {
        let keyspaces: Vec<Keyspace> = created.iter().cloned().collect::<Result<_, _>>()?;
        let homes = keyspaces.into_iter().zip(&zones);
        let homes = homes.map(|(keyspace, zone)| wait_for_home(&client, keyspace, zone, &nodes));
        let homes = try_join_all(homes).await?;
        measure(global, args, &near, &homes, &distances).await
    };
    let measured = signals.race(measured).await;
    let mut failed = false;
    for (name, created) in names.iter().zip(&created) {
        // Do not drop a keyspace whose creation was refused, because the name may belong to a user's keyspace.
        let is_refused = created.as_ref().is_err_and(|e| e.effect() == Effect::None);
        if !is_refused
            && let Err(error) = client.admin().drop_keyspace(name, name, true).await
            && !matches!(error.kind(), ErrorKind::KeyspaceNotFound(_))
        {
            warn(format_args!("keyspace {name} is left behind: {error}"));
            failed = true;
        }
    }
    if let Some(code) = signals.received() {
        return Ok(code);
    }
    let cells = measured.expect("only a signal cancels the measurement")?;
    report::show(&cells, screen)?;
    failed |= cells.iter().any(|cell| cell.errors() > 0);
    Ok(if failed { Code::Failed } else { Code::Ok })
}

impl Cell {
    fn tallies(&self) -> [&Tally; 3] {
        [&self.puts, &self.gets, &self.serializable_gets]
    }

    fn errors(&self) -> u64 {
        self.tallies().iter().map(|tally| tally.errors).sum()
    }

    fn first_error(&self) -> Option<String> {
        let errors = self
            .tallies()
            .into_iter()
            .filter_map(|tally| tally.first_error.as_ref());
        errors.map(|error| error.to_string()).next()
    }
}

/// Returns the nodes that answer within `NEAR`, by zone.
async fn near(global: &Global, nodes: &[Node]) -> Result<BTreeMap<String, Vec<Node>>, Failure> {
    let asked = nodes.iter().map(|node| async move {
        let target = target(global, node, None, 0, true)?;
        let mut fastest = None;
        for _ in 0..NEAR_PROBES {
            let begun = Instant::now();
            if target.send(0, Op::Get, 0).await.is_ok() {
                fastest = fastest.into_iter().chain([begun.elapsed()]).min();
            }
        }
        Ok::<_, Failure>((node, fastest))
    });
    let (mut near, mut far) = (BTreeMap::<String, Vec<Node>>::new(), BTreeSet::new());
    for (node, fastest) in try_join_all(asked).await? {
        if global.zone.as_ref().is_some_and(|zone| *zone != node.zone) {
            continue;
        }
        match fastest {
            Some(time) if time <= NEAR => {
                near.entry(node.zone.clone())
                    .or_default()
                    .push(node.clone());
            }
            _ => {
                far.insert(node.zone.as_str());
            }
        }
    }
    far.retain(|zone| !near.contains_key(*zone));
    let far = far.into_iter().collect::<Vec<_>>().join(", ");
    if near.is_empty() && far.is_empty() {
        let zone = global.zone.as_deref().unwrap_or_default();
        return Err(Failure::usage(format!("--zone {zone}: no node is there")));
    }
    if near.is_empty() {
        return Err(Failure::usage(format!(
            "no node of {far} answers within {} ms: run this on a machine in one of the zones",
            NEAR.as_millis()
        )));
    }
    if !far.is_empty() {
        eprintln!("holdfastctl: clients in {far} are not measured: run this there");
    }
    Ok(near)
}

/// Returns the round-trip times that the nodes measure to each other.
async fn distances(client: &Client, nodes: &[Node]) -> Distances {
    let asked = nodes
        .iter()
        .map(|node| client.admin().peers(&node.client_url));
    let answers = join_all(asked).await;
    let of_node = answers.into_iter().flatten().flat_map(|answer| {
        let from = answer.node_id;
        let known = answer
            .peers
            .into_iter()
            .filter(|peer| peer.round_trip_us > 0);
        known.map(move |peer| {
            (
                (from, peer.node_id),
                Duration::from_micros(peer.round_trip_us),
            )
        })
    });
    of_node.collect()
}

/// Creates a keyspace whose home is `zone`.
async fn create(client: &Client, name: &str, zone: &str) -> Result<Keyspace, Error> {
    let settings = KeyspaceSettings {
        home: zone.to_owned(),
        owner: "holdfastctl bench zones".to_owned(),
        ..KeyspaceSettings::default()
    };
    let created = client.admin().create_keyspace(name, settings).await?;
    Ok(created.keyspace.unwrap_or_default())
}

/// Waits until the leader of a keyspace is in its home zone.
async fn wait_for_home(
    client: &Client,
    keyspace: Keyspace,
    zone: &str,
    nodes: &[Node],
) -> Result<Home, Failure> {
    let name = &keyspace.name;
    let of_keyspace = client.keyspace(name)?;
    let voters = nodes
        .iter()
        .filter(|node| keyspace.voters.contains(&node.id));
    let at_home: Vec<&Node> = voters.filter(|node| node.zone == zone).collect();
    let led_at_home = async {
        loop {
            for node in &at_home {
                let status = of_keyspace.admin().status(&node.client_url).await;
                if status.is_ok_and(|status| status.leader == node.id) {
                    return node.id;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    };
    let leader = timeout(HOME_WITHIN, led_at_home).await.map_err(|_| {
        let within = HOME_WITHIN.as_secs();
        let why = format!("keyspace {name} is not led at home in {zone} after {within} s");
        Failure::Io(std::io::Error::other(why))
    })?;
    Ok(Home {
        zone: zone.to_owned(),
        keyspace,
        leader,
    })
}

/// Measures the latency for every pair of client zone and home zone. Clients that run at the same time use different
/// keyspaces, so they do not delay each other.
async fn measure(
    global: &Global,
    args: &ZonesArgs,
    near: &BTreeMap<String, Vec<Node>>,
    homes: &[Home],
    distances: &Distances,
) -> Result<Vec<Cell>, Failure> {
    let mut cells = Vec::new();
    for round in 0..homes.len() {
        let clients = near
            .iter()
            .enumerate()
            .map(|(at, (zone, nodes))| async move {
                let home = &homes[(at + round) % homes.len()];
                let votes = |node: &&Node| home.keyspace.voters.contains(&node.id);
                let leads = nodes.iter().find(|node| node.id == home.leader);
                let node = leads
                    .or_else(|| nodes.iter().find(votes))
                    .unwrap_or(&nodes[0]);
                let name = Some(home.keyspace.name.as_str());
                let linearizable = Arc::new(target(global, node, name, args.value_size, false)?);
                let serializable = Arc::new(target(global, node, name, args.value_size, true)?);
                Ok::<_, Failure>(Cell {
                    client: zone.clone(),
                    home: home.zone.clone(),
                    distance: distance(distances, node.id, home),
                    puts: load(args, &linearizable, Op::Put).await?,
                    gets: load(args, &linearizable, Op::Get).await?,
                    serializable_gets: load(args, &serializable, Op::Get).await?,
                })
            });
        cells.extend(try_join_all(clients).await?);
    }
    cells.sort_by(|one, other| (&one.client, &one.home).cmp(&(&other.client, &other.home)));
    Ok(cells)
}

/// Returns the round trip from a node to the leader, plus the leader's round trip to its nearest quorum.
fn distance(distances: &Distances, node: u64, home: &Home) -> Option<Duration> {
    let between = |from: u64, to: u64| {
        if from == to {
            return Some(Duration::ZERO);
        }
        distances.get(&(from, to)).copied()
    };
    let voters = home.keyspace.voters.iter();
    let mut to_voters = voters
        .map(|voter| between(home.leader, *voter))
        .collect::<Option<Vec<_>>>()?;
    to_voters.sort_unstable();
    let quorum = to_voters.get(to_voters.len() / 2)?;
    Some(between(node, home.leader)? + *quorum)
}

/// Creates a benchmark target with one connection to one node.
fn target(
    global: &Global,
    node: &Node,
    keyspace: Option<&str>,
    value_size: usize,
    serializable: bool,
) -> Result<Target, Failure> {
    Ok(Target {
        wires: vec![Wire::new(global, &node.client_url, keyspace)?],
        names: Keys::new(Some("bench/".to_owned())),
        keys: 1,
        value: vec![b'v'; value_size].into(),
        serializable,
        read_percent: 0,
        prev_kv: false,
    })
}

/// Runs `args.concurrency` workers. Each sends one request at a time.
async fn load(args: &ZonesArgs, target: &Arc<Target>, op: Op) -> Result<Tally, Failure> {
    let workers = (0..u64::from(args.concurrency)).map(|key| {
        let (target, duration) = (target.clone(), args.duration);
        tokio::spawn(async move {
            let mut tally = Tally::new();
            // This put opens the connection and creates the key that the gets read.
            if let Err(status) = target.send(0, Op::Put, key).await {
                tally.failed(status);
            }
            let end = Instant::now() + duration;
            while Instant::now() < end {
                let begun = Instant::now();
                match target.send(0, op, key).await {
                    Ok(()) => tally.answered(begun),
                    Err(status) => tally.failed(status),
                }
                sleep(PAUSE).await;
            }
            tally
        })
    });
    let mut total = Tally::new();
    for worker in workers.collect::<Vec<_>>() {
        total.add(worker.await.map_err(std::io::Error::other)?)?;
    }
    Ok(total)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_goes_to_the_leader_and_from_there_to_the_nearest_quorum() {
        let ms = Duration::from_millis;
        let mut distances = Distances::new();
        for (one, other, time) in [(1, 2, 60), (1, 3, 80), (2, 3, 30)] {
            distances.insert((one, other), ms(time));
            distances.insert((other, one), ms(time));
        }
        let home = |leader| Home {
            zone: String::new(),
            keyspace: Keyspace {
                voters: vec![1, 2, 3],
                ..Keyspace::default()
            },
            leader,
        };
        let of = |client, leader| distance(&distances, client, &home(leader));
        assert_eq!(
            [of(1, 1), of(2, 2), of(3, 3)],
            [60, 30, 30].map(|t| Some(ms(t)))
        );
        assert_eq!([of(3, 1), of(1, 2)], [140, 90].map(|t| Some(ms(t))));
        distances.remove(&(1, 3));
        assert_eq!(distance(&distances, 1, &home(1)), None, "not measured yet");
    }
}

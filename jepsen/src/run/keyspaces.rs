//! Keyspaces that a run makes for its load, at home in the zones of the cluster in turn.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use holdfast_client::{Client, Effect, Error, proto::v1::KeyspaceSettings};
use tokio::time::sleep;

use super::{RunError, worker::DOMAIN};
use crate::{
    cluster::Node,
    evidence::keyspaces::Keyspace,
    history::NodeId,
    nemesis::{ActiveFaults, Observer},
};

/// How long making a keyspace may take, and dropping one.
const MADE_WITHIN: Duration = Duration::from_secs(20);
/// How long all of them may take to be led from home before the load: longer than a leadership that was won
/// elsewhere takes to return.
const HOME_WITHIN: Duration = Duration::from_secs(40);
/// How long a node may take to answer for a keyspace that was named by the host.
const NAMED_WITHIN: Duration = Duration::from_secs(5);
/// Written to a keyspace by its name, and read by its host. No client of the load knows this key.
const MARK: &str = "jepsen-named-by-host";
/// Time between two looks.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

fn operator(nodes: &[Node]) -> Result<Client, Error> {
    crate::tls::client()
        .endpoints(nodes.iter().map(|node| &node.direct))
        .discover(false)
        .timeout(MADE_WITHIN)
        .connect_lazy()
}

/// Makes the keyspaces, and waits until each is led from home.
///
/// # Errors
///
/// The cluster refused one ([`RunError::Keyspaces`]), or one is not led from home in time.
pub(super) async fn make(
    keyspaces: &[Keyspace],
    nodes: &[Node],
    observer: &Observer,
) -> Result<(), RunError> {
    if keyspaces.is_empty() {
        return Ok(());
    }
    let operator = operator(nodes)?;
    for (made, Keyspace { name, home, .. }) in keyspaces.iter().enumerate() {
        let settings = KeyspaceSettings {
            home: home.clone(),
            owner: "holdfast-jepsen".to_owned(),
            ..Default::default()
        };
        if let Err(error) = operator.create_keyspace(name, settings).await {
            // One of this name may be somebody else's; those before it are not.
            let dropped = drop_all(&keyspaces[..made], nodes).await;
            let mut left = dropped.map_or_else(
                |e| format!("; those made before it are left, for they cannot be dropped: {e}"),
                |()| String::new(),
            );
            // One that was never written to can be dropped without force, and nobody loses anything by it.
            if error.effect() == Effect::Unknown
                && let Err(e) = operator.drop_keyspace(name, name, false).await
            {
                left += &format!(
                    "; {name} may be there all the same, look for it and drop it by hand: {e}"
                );
            }
            let why = format!("keyspace {name} at home in {home}: {error}{left}");
            return Err(RunError::Keyspaces(why));
        }
        crate::users::admit_load(&operator.keyspace(name)?).await?;
    }
    let begun = Instant::now();
    while let Some(astray) = astray(keyspaces, nodes, &observer.leaders_of_groups().await) {
        if begun.elapsed() > HOME_WITHIN {
            return Err(RunError::Setup(format!("{astray}, after {HOME_WITHIN:?}")));
        }
        sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Makes sure that the nodes take a host for the name of a keyspace. Where their domains are others than that of stock
/// clients, those would all write into the keyspace that clients reach who name none.
///
/// A keyspace that exists is asked for, through the nodes that have it. Whether a node answers by mistake for one that it
/// lacks is left to the checkers.
///
/// # Errors
///
/// A node that has a replica does not ([`RunError::Setup`]).
pub(super) async fn are_named_by_host(
    keyspaces: &[Keyspace],
    nodes: &[Node],
    observer: &Observer,
) -> Result<(), RunError> {
    let Some(Keyspace { name, .. }) = keyspaces.first() else {
        return Ok(());
    };
    let operator = operator(nodes)?;
    let setup = |error: Error| RunError::Setup(format!("keyspace {name}: {error}"));
    let (described, _) = operator.describe_keyspace(name).await.map_err(setup)?;
    let marked = operator.keyspace(name)?.put(MARK, name.clone()).await;
    marked.map_err(setup)?;
    let host = format!("{name}.{DOMAIN}");
    let voters = observer.nodes_of(&described.voters).await;
    let voters = nodes.iter().filter(|node| voters.contains(&node.id));
    for Node { id, endpoint, .. } in voters {
        let client = crate::tls::client()
            .endpoints([endpoint])
            .authority(&host)
            .discover(false)
            .timeout(NAMED_WITHIN)
            .connect_lazy()?;
        let begun = Instant::now();
        loop {
            let found = client.get(MARK).first().await;
            if matches!(found, Ok(Some(_))) {
                break;
            }
            if begun.elapsed() > NAMED_WITHIN {
                let answer = match found {
                    Ok(_) => "answers from another keyspace".to_owned(),
                    Err(error) => format!("does not answer: {error}"),
                };
                return Err(RunError::Setup(format!(
                    "stock clients name keyspace {name} by the host {host}, for which node {id} {answer}; \
                     start all nodes with {DOMAIN} among their --keyspace-domains"
                )));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
    Ok(())
}

/// A keyspace that is not led from home, in words.
fn astray(
    keyspaces: &[Keyspace],
    nodes: &[Node],
    leaders: &BTreeMap<String, (Option<NodeId>, u64)>,
) -> Option<String> {
    keyspaces.iter().find_map(|Keyspace { name, home, .. }| {
        let leader = leaders.get(name).and_then(|(leader, _)| *leader);
        let leader = nodes.iter().find(|node| Some(node.id) == leader);
        match leader {
            Some(node) if node.zone == *home => None,
            Some(node) => Some(format!(
                "keyspace {name} is at home in {home} and led from {}",
                node.zone
            )),
            None => Some(format!("keyspace {name} has no leader")),
        }
    })
}

/// The same keyspaces with those who vote in them now, and those who did when they were asked before. Nobody votes, as far
/// as is known, in those that cannot be asked about.
pub(super) async fn with_voters(
    keyspaces: &[Keyspace],
    nodes: &[Node],
    observer: &Observer,
) -> Vec<Keyspace> {
    // They may have moved: then a node of the beginning would be asked for what it does not have.
    let unknown = |keyspace: &Keyspace| Keyspace {
        voters: Vec::new(),
        ..keyspace.clone()
    };
    let Ok(operator) = operator(nodes) else {
        return keyspaces.iter().map(unknown).collect();
    };
    let asked = keyspaces.iter().map(async |keyspace| {
        match operator.describe_keyspace(&keyspace.name).await {
            Ok((now, _)) => Keyspace {
                voters_before: keyspace.voters.clone(),
                voters: observer.nodes_of(&now.voters).await,
                ..keyspace.clone()
            },
            Err(_) => unknown(keyspace),
        }
    });
    futures_util::future::join_all(asked).await
}

/// Which nodes have replicas at the end of a run.
#[derive(PartialEq, Eq)]
pub(super) struct Holders {
    /// The keyspaces of the run, with their voters.
    pub(super) keyspaces: Vec<Keyspace>,
    /// Nodes without a replica of the default keyspace, if the load went there. They only forward requests.
    pub(super) forwarders: Vec<NodeId>,
}

impl Holders {
    pub(super) async fn now(active: &ActiveFaults, keyspaces: &[Keyspace], nodes: &[Node]) -> Self {
        let observer = active.observer();
        let mut forwarders = Vec::new();
        // The default keyspace is on all nodes until the members change.
        if keyspaces.is_empty() && !active.healing().healed.is_empty() {
            forwarders.extend(nodes.iter().map(|node| node.id));
            let voters = observer.holders(0, &forwarders).await;
            forwarders.retain(|node| !voters.contains(node));
        }
        Self {
            keyspaces: with_voters(keyspaces, nodes, observer).await,
            forwarders,
        }
    }

    /// Asks with `now` until a replica has moved. A keyspace whose voters are not known has not moved.
    pub(super) async fn until_moved<F: Future<Output = Self>>(&self, now: impl Fn() -> F) -> Self {
        loop {
            sleep(POLL_INTERVAL).await;
            let now = now().await;
            if now != *self && now.keyspaces.iter().all(|it| !it.voters.is_empty()) {
                return now;
            }
        }
    }
}

/// Drops them with all their data, from a cluster that stays.
///
/// # Errors
///
/// One is left.
pub(super) async fn drop_all(keyspaces: &[Keyspace], nodes: &[Node]) -> Result<(), Error> {
    if keyspaces.is_empty() {
        return Ok(());
    }
    let operator = operator(nodes)?;
    for Keyspace { name, .. } in keyspaces {
        operator.drop_keyspace(name, name, true).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::fake_node::FakeNode;

    #[tokio::test]
    async fn a_keyspace_is_not_left_although_nobody_said_that_it_was_made() {
        let fake = FakeNode::start(1).await;
        let nodes = [fake.node.clone()];
        let keyspaces = Keyspace::planned(2, &nodes);
        let observer = Observer::new(&nodes).unwrap();
        let made = make(&keyspaces, &nodes, &observer).await;
        assert!(matches!(made, Err(RunError::Keyspaces(_))), "{made:?}");
        assert_eq!(fake.keyspaces_made(), 1);
        assert!(fake.keyspaces.lock().is_empty());
    }

    #[test]
    fn a_keyspace_is_astray_until_its_home_leads_it() {
        let nodes = [(1, "zone-a"), (2, "zone-b")].map(|(id, zone)| Node {
            id,
            zone: zone.to_owned(),
            endpoint: String::new(),
            direct: String::new(),
        });
        let keyspaces = Keyspace::planned(2, &nodes);
        let astray = |leaders: &[(&str, Option<NodeId>)]| {
            let leaders = leaders
                .iter()
                .map(|(name, led)| (name.to_string(), (*led, 1)));
            astray(&keyspaces, &nodes, &leaders.collect())
        };
        assert!(astray(&[]).unwrap().contains("jepsen-1 has no leader"));
        let elsewhere = astray(&[("jepsen-1", Some(1)), ("jepsen-2", Some(1))]).unwrap();
        assert!(
            elsewhere.contains("jepsen-2 is at home in zone-b and led from zone-a"),
            "{elsewhere}"
        );
        assert_eq!(
            astray(&[("jepsen-1", Some(1)), ("jepsen-2", Some(2))]),
            None
        );
    }
}

//! Records in the registry the home zone that was found for a keyspace that follows its writes.
//!
//! Finding a home takes half an hour, so the next controller continues from the record. Every node also derives the
//! election order from it.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use holdfast_consensus::group::Group;
use holdfast_placement::{Home, Memory, Observed};
use holdfast_proto::v1::Keyspace;
use tokio::{sync::Mutex, task::JoinSet};

use super::Controller;
use holdfast_keyspace::Contents;
use holdfast_keyspace::placement_history;

/// How long writing a home down may take.
const WRITTEN_WITHIN: Duration = Duration::from_secs(5);

/// A home that is not on record.
#[derive(Debug, PartialEq)]
pub(super) struct Found {
    /// The keyspace, at home where it was found to be.
    keyspace: Keyspace,
    /// What was seen of its writes.
    saw: String,
}

/// Gives a memory the homes on record that it does not know.
pub(super) fn restore(registry: &Contents, observed: &Observed, memory: &mut Memory) {
    let zones = observed.cluster.zones();
    for keyspace in follow_writes(registry, observed) {
        let (id, home) = (keyspace.group_id, keyspace.found_home.as_str());
        if zones.contains(home) && memory.auto_home(id).is_none() {
            memory.restore_auto_home(id, home, observed);
        }
    }
}

/// The homes that a memory knows otherwise than they are on record.
pub(super) fn found(registry: &Contents, observed: &Observed, memory: &Memory) -> Vec<Found> {
    let found = follow_writes(registry, observed).filter_map(|keyspace| {
        let id = keyspace.group_id;
        let home = memory.auto_home(id)?;
        (keyspace.found_home != home).then(|| Found {
            keyspace: Keyspace {
                found_home: home.to_owned(),
                ..keyspace.clone()
            },
            saw: memory.auto_saw(id).unwrap_or_default().to_owned(),
        })
    });
    found.collect()
}

/// Keyspaces that are to be at home where their writes come from.
fn follow_writes<'a>(
    registry: &'a Contents,
    observed: &Observed,
) -> impl Iterator<Item = &'a Keyspace> {
    registry.keyspaces.values().filter(|keyspace| {
        let seen = observed.keyspaces.get(&keyspace.group_id);
        seen.is_some_and(|seen| seen.wish.home == Home::Auto)
    })
}

/// Writes homes down, one lot after the other: what is found meanwhile is found again by the next look.
#[derive(Default)]
pub(super) struct Writer(Arc<Mutex<()>>);

impl Writer {
    /// Begins to write, unless it is writing.
    pub(super) fn write(
        &self,
        found: Vec<Found>,
        controller: &Arc<Controller>,
        system: &Arc<Group>,
        tasks: &mut JoinSet<()>,
    ) {
        if !found.is_empty()
            && let Ok(alone) = self.0.clone().try_lock_owned()
        {
            let (controller, system) = (controller.clone(), system.clone());
            tasks.spawn(async move {
                controller.write_homes(&system, found).await;
                drop(alone);
            });
        }
    }
}

impl Controller {
    /// Writes down homes that were found, unless they are on record by now.
    async fn write_homes(&self, system: &Arc<Group>, found: Vec<Found>) {
        for Found { keyspace, saw } in found {
            let (name, home) = (&keyspace.name, &keyspace.found_home);
            let deadline = Instant::now() + WRITTEN_WITHIN;
            match self.registry.write_home(&keyspace, deadline).await {
                Ok(true) => {
                    let action = format!("make {home} its home");
                    placement_history::write(system, name, &action, &saw, String::new()).await;
                }
                // It is on record, or was altered or dropped: the next look tells.
                Ok(false) => {}
                Err(error) => {
                    tracing::warn!(keyspace = name, home, %error, "a home that was found is not on record yet");
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use holdfast_placement::{Cluster, Health, Node, Observation, PlacementSpec, plan};

    use super::*;

    /// Keyspace 7, led by node 2 in zone b; its home follows the writes, and this one is on record.
    fn seen(found_home: &str) -> (Contents, Observed) {
        let nodes = (1..).zip(["a", "b", "c"]).map(|(id, zone)| {
            let (zone, health) = (zone.to_owned(), Health::Healthy);
            (id, Node { zone, health })
        });
        let mut observation = Observation::new(PlacementSpec::new("orders", Home::Auto), [1, 2, 3]);
        observation.leader = Some(2);
        let observed = Observed {
            cluster: Cluster {
                nodes: nodes.collect(),
                ..Cluster::default()
            },
            keyspaces: BTreeMap::from([(7, observation)]),
        };
        let keyspace = Keyspace {
            name: "orders".into(),
            group_id: 7,
            found_home: found_home.into(),
            ..Default::default()
        };
        let mut registry = Contents::default();
        registry.keyspaces.insert("orders".into(), keyspace);
        (registry, observed)
    }

    fn home_after_a_look(found_home: &str) -> (String, Vec<Found>) {
        let (registry, observed) = seen(found_home);
        let mut memory = Memory::new();
        restore(&registry, &observed, &mut memory);
        plan(&observed, &mut memory);
        let home = memory.auto_home(7).unwrap().to_owned();
        (home, found(&registry, &observed, &memory))
    }

    #[test]
    fn a_new_memory_goes_on_with_the_home_on_record_wherever_the_keyspace_is_led() {
        assert_eq!(home_after_a_look("a"), ("a".to_owned(), vec![]));
    }

    #[test]
    fn a_home_that_is_not_on_record_is_written_down() {
        let (home, found) = home_after_a_look("");
        assert_eq!(home, "b", "where it is led");
        assert_eq!(found[0].keyspace.found_home, "b");
        let (home, found) = home_after_a_look("a-zone-that-is-gone");
        assert_eq!((home.as_str(), found.len()), ("b", 1));
    }

    #[test]
    fn a_home_that_was_asked_for_is_nobodys_to_find() {
        let (registry, mut observed) = seen("a");
        let mut memory = Memory::new();
        plan(&observed, &mut memory);
        let spec = PlacementSpec::new("orders", Home::Zone("c".into()));
        observed.keyspaces.get_mut(&7).unwrap().wish = spec;
        // The memory still has the home that it found before.
        assert_eq!(found(&registry, &observed, &memory), []);
        plan(&observed, &mut memory);
        restore(&registry, &observed, &mut memory);
        assert_eq!(memory.auto_home(7), None);
    }
}

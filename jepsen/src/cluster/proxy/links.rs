//! The faults of all links of a local cluster, shared by its proxies.

use std::{collections::BTreeMap, sync::Arc};

use holdfast_links::LinkState;

use crate::{
    cluster::{End, FaultError, Link, LinkFault},
    history::NodeId,
};

/// The links of a cluster: both directions between every two nodes, and between each node and the clients. The set of
/// links is fixed. A fault takes effect at once, also on open connections.
#[derive(Debug)]
pub struct Links {
    states: BTreeMap<Link, Arc<LinkState>>,
}

impl Links {
    /// Creates healthy links between these nodes and the clients.
    pub fn new(nodes: &[NodeId]) -> Self {
        let nodes = nodes.iter().map(|node| End::Node(*node));
        let ends: Vec<End> = nodes.chain([End::Clients]).collect();
        let pairs = ends.iter().flat_map(|from| {
            ends.iter().map(|to| Link {
                from: *from,
                to: *to,
            })
        });
        Self {
            states: pairs.map(|link| (link, Arc::default())).collect(),
        }
    }

    /// Sets the faults of these links. If one link or fault is invalid, none is set.
    pub fn set(&self, links: &[(Link, LinkFault)]) -> Result<(), FaultError> {
        for (link, fault) in links {
            if link.from == link.to || !self.states.contains_key(link) {
                return Err(FaultError::Failed(format!("there is no {link:?}")));
            }
            if !(0.0..=1.0).contains(&fault.loss) {
                let text = format!(
                    "a loss rate of {} is invalid; it must be 0 to 1",
                    fault.loss
                );
                return Err(FaultError::Failed(text));
            }
        }
        for (link, fault) in links {
            self.states[link].set(*fault);
        }
        Ok(())
    }

    /// Heals all links.
    pub fn heal(&self) {
        for state in self.states.values() {
            state.set(LinkFault::default());
        }
    }

    /// Returns the state of the direction from `from` to `to`. The link from a node to itself is always healthy.
    ///
    /// # Panics
    ///
    /// Panics if `from` or `to` is not part of this cluster.
    pub fn state(&self, from: End, to: End) -> Arc<LinkState> {
        let state = self.states.get(&Link { from, to });
        state.expect("both ends are of this cluster").clone()
    }
}

//! What the simulated detectors believe, for the assertions of tests.

use super::World;
use crate::{NodeId, Voters, machine::Machine, suspicions::Suspicions};

impl World {
    /// Returns the suspicions that a node knows, or `None` if it is dead.
    pub fn suspicions(&self, id: NodeId) -> Option<Suspicions> {
        let machine = self.nodes[&id].machine.as_ref()?;
        Some(machine.suspicions(self.start))
    }

    /// Returns whether `observer` sees that a majority suspects `subject`.
    pub fn suspects(&self, observer: NodeId, subject: NodeId) -> bool {
        let suspicions = self.suspicions(observer);
        suspicions.is_some_and(|suspicions| {
            suspicions.is_suspected(subject, &Voters::new(self.nodes.keys().copied()))
        })
    }

    /// Checks that no node is suspected, and that all nodes hear each other in their current boots.
    pub fn is_calm(&self) -> Result<(), String> {
        for node in self.nodes.values() {
            let suspicions = self
                .suspicions(node.id)
                .ok_or(format!("{} is down", node.id))?;
            for other in self.nodes.values() {
                let boot = other.machine.as_ref().map(Machine::boot);
                if suspicions.boot(other.id) != boot {
                    return Err(format!("{} does not hear {}", node.id, other.id));
                }
                if let Some(subject) = self
                    .ids()
                    .into_iter()
                    .find(|subject| suspicions.suspicion(other.id, *subject).is_some())
                {
                    return Err(format!(
                        "{} sees that {} suspects {subject}",
                        node.id, other.id
                    ));
                }
            }
        }
        Ok(())
    }
}

//! The mistakes that an operator can make, and the clusters on which they are made.

/// An operator's action on chosen machines. Unless the action starts clones, the machines are stopped, changed and
/// restarted together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mistake {
    /// The machines start with empty data directories, as if their volumes were not mounted.
    Empty,
    /// The machines get copies of their data directories from before the cluster's last restart.
    Old,
    /// All machines get disk snapshots that were taken while they ran, before the last write.
    RollBack,
    /// Each machine gets the real data directory of the next chosen machine.
    Swap,
    /// Each machine gets the addresses of the next chosen machine, and keeps its data directory.
    ExchangeAddresses,
    /// The machines get their real data directories back.
    PutBack,
    /// Copies of the running nodes start at new addresses.
    LiveClone,
    /// Like `LiveClone`, but the copies still advertise the URLs of their originals.
    CloneWithSameUrls,
    /// Extra nodes start at new addresses, from old copies of the machines' data directories.
    OldClone,
}

/// The layout of the cluster before the first mistake.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    pub founders: usize,
    /// The total number of machines: the founding members plus the nodes that join later.
    pub machines: usize,
    pub are_founders_drained: bool,
}

impl Shape {
    pub fn of(founders: usize, machines: usize) -> Self {
        Self {
            founders,
            machines,
            are_founders_drained: false,
        }
    }
}

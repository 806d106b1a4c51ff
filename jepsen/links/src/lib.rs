//! TCP proxies in user space that delay, throttle or cut traffic and simulate packet loss.
//!
//! Two programs put these links between processes on one machine. `holdfast dev` simulates the latency between zones,
//! and the fault-testing harness injects network faults. The program chooses the connections and their faults. This
//! crate moves the bytes.
//!
//! ```text
//!   opener ──▶ accepted by the program ──▶ carry() ──▶ target
//!                                            │  one LinkState for each direction: its current fault
//!                                            └▶ one Pump for each direction: bytes with the time they are due
//! ```
//!
//! No byte is lost, duplicated or reordered. Latency is pipelined, so a delay alone does not limit throughput. The
//! number of bytes in flight is bounded.

mod connection;
mod pump;
mod state;
mod timer;

use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::{
    connection::{carry, reset},
    state::LinkState,
};

/// The faults of one direction of a link. The default is a healthy link.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct LinkFault {
    /// No bytes arrive, and the sender gets no error. Connections stay open and continue after the link is healed.
    pub cut: bool,
    /// One-way latency that is added to all bytes.
    pub delay: Duration,
    /// Upper bound of a random time that is added to `delay`.
    pub jitter: Duration,
    /// Bandwidth limit. 0 means unlimited.
    pub bytes_per_second: u64,
    /// Share of the packets that are lost and retransmitted, from 0 to 1.
    pub loss: f64,
    /// Resets all open connections at once. While the fault lasts, each new connection is reset after a random fraction
    /// of a second.
    pub reset: bool,
    /// Larger packets are dropped, as after a wrong MTU. 0 means unlimited. A connection on which more bytes are sent at
    /// once is stuck in that direction until the fault ends. Other connections are not affected.
    #[serde(default)]
    pub packet_bytes_max: usize,
}

impl LinkFault {
    /// Returns a healthy link with this one-way latency.
    pub fn distance(one_way: Duration) -> Self {
        Self {
            delay: one_way,
            ..Self::default()
        }
    }

    /// Returns whether the link passes no bytes, because it is cut or loses all packets.
    pub fn is_cut(&self) -> bool {
        self.cut || self.loss >= 1.0
    }
}

#[cfg(test)]
mod tests;

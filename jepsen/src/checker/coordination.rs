//! The checkers of the workloads `watch`, `lease` and `lock`, and the form in which they read a history.
//!
//! Each checker says *unknown* if the history has too little to prove anything.

pub mod lease;
pub mod lock;
#[cfg(test)]
mod tests;
pub mod watch;

use std::fmt;

use super::Anomaly;
use crate::{
    evidence::span::{answered, spans},
    history::{
        ClientEvent, Data, History, Kind, Op,
        call::{Answer, Call},
    },
};

/// Nanoseconds in a second.
const SECOND: u64 = 1_000_000_000;

/// A call from its invocation to its completion. Times are nanoseconds since the run began.
#[derive(Clone, Copy)]
struct Asked<'a> {
    call: &'a Call,
    /// Index of the invocation.
    invoked: u64,
    invoked_at: u64,
    /// When the client had its answer or gave up. `u64::MAX` if the history ends before that.
    completed_at: u64,
    completion: Option<&'a ClientEvent>,
}

/// The calls of a history, in the order of their invocations.
fn calls(history: &History) -> Vec<Asked<'_>> {
    let calls = spans(history).into_iter().filter_map(|span| {
        let Op::Coordinate(call) = &span.invoke.op else {
            return None;
        };
        Some(Asked {
            call,
            invoked: span.invoked,
            invoked_at: span.invoked_at,
            completed_at: span.completed_at.unwrap_or(u64::MAX),
            completion: span.completion,
        })
    });
    calls.collect()
}

impl<'a> Asked<'a> {
    fn kind(&self) -> Kind {
        self.completion.map_or(Kind::Info, |event| event.kind)
    }

    fn failed_with(&self, error: &str) -> bool {
        self.completion
            .is_some_and(|event| event.error.as_deref() == Some(error))
    }

    /// The revision of the reply, if the call succeeded.
    fn revision(&self) -> Option<i64> {
        Some(self.completion?.reply.as_ref()?.revision)
    }

    fn data(&self) -> Option<&'a Data> {
        Some(&self.completion?.reply.as_ref()?.data)
    }

    fn answer(&self) -> Option<&'a Answer> {
        match self.data()? {
            Data::Call(answer) => Some(answer),
            _ => None,
        }
    }

    /// The time to live that a grant or a keep-alive was answered.
    fn time_to_live(&self) -> Option<u64> {
        match self.answer()? {
            Answer::Ttl(seconds) => Some(seconds.saturating_mul(SECOND)),
            _ => None,
        }
    }

    /// Until when a grant or a keep-alive guarantees its lease. The leader's clock may run 1 % faster than ours.
    fn guaranteed_until(&self) -> Option<u64> {
        let time = self.time_to_live()? / 100 * 99;
        Some(self.invoked_at.saturating_add(time))
    }
}

impl fmt::Display for Asked<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (call, index, began) = (self.call, self.invoked, seconds(self.invoked_at));
        write!(f, "\"{call}\" (#{index}, from {began}")?;
        match self.completion {
            Some(event) => {
                let (ended, node) = (seconds(self.completed_at), event.node);
                write!(f, " to {ended}, node {node}: {})", answered(event))
            }
            None => f.write_str(", no answer)"),
        }
    }
}

fn seconds(nanoseconds: u64) -> String {
    format!("{:.3} s", nanoseconds as f64 / SECOND as f64)
}

fn anomaly(name: &str, explanation: String, proof: &[&Asked<'_>]) -> Anomaly {
    let mut events: Vec<u64> = proof.iter().map(|asked| asked.invoked).collect();
    events.sort_unstable();
    events.dedup();
    Anomaly {
        name: name.to_owned(),
        explanation,
        events,
        edges: Vec::new(),
    }
}

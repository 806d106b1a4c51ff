//! Tests of the state machine through its public API.

#![allow(clippy::unwrap_used, reason = "all of this program is a test")]

mod answers;
mod census;
mod costs;
mod failures;
mod folder;
mod fuzz;
mod model;
mod nesting;
mod restore;
mod scenarios;
mod selection;

use holdfast_mvcc::{Limits, StateMachine, memory::MemoryState};
use holdfast_proto::{
    command::{Command, command::Op},
    etcdserverpb::{PutRequest, RangeRequest},
};

fn put(key: &'static str, value: &'static str) -> PutRequest {
    PutRequest {
        key: key.into(),
        value: value.into(),
        ..Default::default()
    }
}

/// Returns a request for all keys.
fn all() -> RangeRequest {
    RangeRequest {
        key: "\0".into(),
        range_end: "\0".into(),
        ..Default::default()
    }
}

/// Applies the commands to an empty keyspace.
fn keyspace_after(
    limits: Limits,
    commands: impl IntoIterator<Item = Command>,
) -> (MemoryState, StateMachine) {
    let mut state = MemoryState::new();
    let mut machine = StateMachine::load(&state, limits).unwrap();
    for (index, command) in (1..).zip(commands) {
        let applied = machine.apply(&state, index, &command).unwrap();
        state.write(applied.writes);
    }
    (state, machine)
}

/// Returns a command without a retry id.
fn untracked(op: Op) -> Command {
    Command {
        op: Some(op),
        ..Default::default()
    }
}

//! Versions of the state machine, which decide whether a node may apply a command.
//!
//! Replicas stay equal only if they compute the same result for each command. A node that skipped an unknown command
//! would diverge, so it stops instead. A new command is proposed only after every member has reported that it supports
//! it:
//!
//! ```text
//!   each member sends its VERSION ─▶ the leader raises the version of the state ─▶ SetSettings
//!                                                                                      │
//!   a command of a version needs a state that has been raised to it ◀──────────────────┘
//!   a node of a lower version meets SetSettings, or a command, of a higher one ─▶ it stops there
//! ```
//!
//! | version | what it adds |
//! | --- | --- |
//! | 1 | puts, deletes, transactions, compactions; a client is known as soon as it sends a request |
//! | 2 | settings in the state; clients register, and a request of one that is not known is refused |
//! | 3 | several commands in one entry of the log |
//! | 4 | leases |
//! | 5 | restoring a backup |
//! | 6 | the time of each revision; sealing a keyspace |
//! | 7 | a command that uses a lease names the keys that its caller may write |
//!
//! Applying depends only on the state, including its [`Settings`](holdfast_proto::command::Settings), and on the
//! constants of this crate. Changing such a constant requires a new version.

use bytes::Bytes;
use holdfast_proto::{
    command::{Batch, Command, command::Op},
    etcdserverpb::{TxnRequest, request_op::Request},
};
use prost::Message;

/// The version of the state machine in this program.
pub const VERSION: u32 = 7;
/// The first state machine version in which clients must register to use retry ids.
pub const REGISTRATION: u32 = 2;
/// The first state machine version in which several commands can share one log entry.
pub const BATCHES: u32 = 3;
/// The first state machine version that supports leases.
pub const LEASES: u32 = 4;
/// The first state machine version that can restore a backup.
pub const RESTORE: u32 = 5;
/// The first state machine version that records the time of each revision, and can seal a keyspace.
pub const TIMES: u32 = 6;
/// The first state machine version that checks the keys of a lease against the caller's permissions.
pub const LEASE_GUARDS: u32 = 7;

/// A command or a state that this program does not support. It must not be skipped, so the group stops on this node.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unknown {
    /// The command or the state needs a later version of the state machine.
    #[error(
        "{what} needs version {needs} of the state machine and this node has {VERSION}; \
         start this node with a program of version {needs} or later"
    )]
    Later {
        /// The item that needs the later version: "a command" or "the state".
        what: &'static str,
        /// The state machine version that is required.
        needs: u32,
    },
    /// The command contains no operation that this version knows.
    #[error(
        "a command has no operation that version {VERSION} of the state machine knows; start this \
         node with the program that the other nodes run"
    )]
    Operation,
    /// A batch appears in place of a single command, or contains a command that needs its own log entry.
    #[error(
        "a batch of commands is not allowed here, or holds a command that needs its own entry; the log of \
         this node is damaged or was written by another program"
    )]
    Batch,
    /// The command is not valid protobuf.
    #[error(
        "a command does not decode: {0}; the log of this node is damaged or was written by another program"
    )]
    Undecodable(String),
}

/// Returns the lowest state machine version that may apply an operation.
pub fn needed(op: &Op) -> u32 {
    match op {
        Op::Put(_) | Op::DeleteRange(_) | Op::Txn(_) | Op::Compact(_) => 1,
        Op::Register(_) => REGISTRATION,
        Op::SetSettings(settings) => settings.version.max(2),
        Op::Batch(_) => BATCHES,
        Op::LeaseGrant(_) | Op::LeaseRevoke(_) | Op::LeaseExpire(_) | Op::LeaseCheckpoint(_) => {
            LEASES
        }
        Op::Restore(restore) if restore.seal => TIMES,
        Op::Restore(_) => RESTORE,
    }
}

/// Like [`needed`], for a whole command.
pub fn needed_by(command: &Command) -> u32 {
    let for_guard = command.lease_guard.as_ref().map_or(1, |_| LEASE_GUARDS);
    command.op.as_ref().map_or(1, needed).max(for_guard)
}

/// Decodes one command, and checks that this program supports it.
pub fn decode(bytes: Bytes) -> Result<Command, Unknown> {
    let command = decode_any(bytes)?;
    match command.op {
        Some(Op::Batch(_)) => Err(Unknown::Batch),
        _ => Ok(command),
    }
}

/// Decodes the commands of a log entry, in order, and checks that this program supports all of them.
pub fn decode_entry(bytes: Bytes) -> Result<Vec<Command>, Unknown> {
    let command = decode_any(bytes)?;
    match command.op {
        Some(Op::Batch(batch)) => {
            let time_ms = command.time_ms;
            let members = batch.commands.into_iter().map(decode_member);
            members.map(|it| Ok(Command { time_ms, ..it? })).collect()
        }
        _ => Ok(vec![command]),
    }
}

/// Decodes one command of a batch, and checks that it may share a log entry with other commands.
fn decode_member(bytes: Bytes) -> Result<Command, Unknown> {
    let command = decode(bytes)?;
    if command.op.as_ref().is_some_and(may_share) {
        Ok(command)
    } else {
        Err(Unknown::Batch)
    }
}

/// Packs encoded commands into one log entry. [`decode_entry`] unpacks it.
pub fn encode_entry(commands: Vec<Bytes>) -> Bytes {
    let command = Command {
        min_version: BATCHES,
        op: Some(Op::Batch(Batch { commands })),
        ..Default::default()
    };
    command.encode_to_vec().into()
}

/// Adds the leader's time to an encoded log entry. Protobuf merges concatenated messages, so nothing is decoded.
pub fn dated(entry: &[u8], time_ms: u64) -> Bytes {
    let time = Command {
        time_ms,
        ..Default::default()
    };
    let mut bytes = Vec::with_capacity(entry.len() + time.encoded_len());
    bytes.extend_from_slice(entry);
    time.encode_raw(&mut bytes);
    bytes.into()
}

/// Returns whether an operation can change keys or leases. A sealed keyspace refuses it.
pub fn changes_data(op: &Op) -> bool {
    match op {
        Op::Put(_) | Op::DeleteRange(_) | Op::Txn(_) | Op::Batch(_) => true,
        Op::LeaseGrant(_) | Op::LeaseRevoke(_) | Op::LeaseExpire(_) | Op::LeaseCheckpoint(_) => {
            true
        }
        Op::Restore(restore) => !restore.seal && !restore.only_skip,
        Op::Compact(_) | Op::Register(_) | Op::SetSettings(_) => false,
    }
}

/// Returns whether a command may share a log entry with others. A registration may not, because the client id contains
/// the entry's index. A change of version may not, because it affects how later commands are read.
fn may_share(op: &Op) -> bool {
    match op {
        Op::Put(_) | Op::DeleteRange(_) | Op::Txn(_) | Op::Compact(_) => true,
        Op::LeaseGrant(_) | Op::LeaseRevoke(_) | Op::LeaseExpire(_) | Op::LeaseCheckpoint(_) => {
            true
        }
        Op::Register(_) | Op::SetSettings(_) | Op::Batch(_) | Op::Restore(_) => false,
    }
}

/// Returns whether a leader should batch a command with others. The answers and records of an entry are in memory
/// together, so a command that can be large gets its own entry.
pub fn should_share(op: &Op) -> bool {
    may_share(op) && !can_outgrow_request(op)
}

/// Returns whether the answer or the records of a write can be far larger than its request. Such a write returns or
/// deletes ranges of keys, or copies a stored value.
fn can_outgrow_request(op: &Op) -> bool {
    match op {
        Op::Put(request) => request.ignore_value,
        Op::DeleteRange(request) => !request.range_end.is_empty(),
        Op::Txn(request) => txn_can_outgrow_request(request),
        Op::LeaseRevoke(_) | Op::LeaseExpire(_) => true,
        _ => false,
    }
}

fn txn_can_outgrow_request(request: &TxnRequest) -> bool {
    let mut operations = request.success.iter().chain(&request.failure);
    operations.any(|operation| match &operation.request {
        Some(Request::RequestPut(request)) => request.ignore_value,
        Some(Request::RequestRange(request)) => !request.range_end.is_empty(),
        Some(Request::RequestDeleteRange(request)) => !request.range_end.is_empty(),
        Some(Request::RequestTxn(request)) => txn_can_outgrow_request(request),
        _ => false,
    })
}

fn decode_any(bytes: Bytes) -> Result<Command, Unknown> {
    let command = Command::decode(bytes).map_err(|e| Unknown::Undecodable(e.to_string()))?;
    check(&command)?;
    Ok(command)
}

/// Fails if the command needs a later version, or has no known operation.
pub(crate) fn check(command: &Command) -> Result<(), Unknown> {
    let op = command.op.as_ref();
    // Check the version first, because an operation of a later version decodes as missing.
    let needs = command.min_version.max(needed_by(command));
    if needs > VERSION {
        let what = "a command";
        return Err(Unknown::Later { what, needs });
    }
    op.map(|_| ()).ok_or(Unknown::Operation)
}

#[cfg(test)]
mod tests {
    use holdfast_proto::{
        command::Settings,
        etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp},
    };

    use super::*;

    fn encoded(min_version: u32, op: Option<Op>) -> Bytes {
        let command = Command {
            min_version,
            op,
            ..Default::default()
        };
        command.encode_to_vec().into()
    }

    #[test]
    fn unknown_commands_are_refused_and_known_ones_decode() {
        let put = || Some(Op::Put(PutRequest::default()));
        assert!(
            decode(encoded(0, put())).is_ok(),
            "an unset version means 1"
        );
        assert!(decode(encoded(VERSION, put())).is_ok());
        let (what, needs) = ("a command", VERSION + 1);
        let later = Err(Unknown::Later { what, needs });
        assert_eq!(decode(encoded(needs, put())), later);
        assert_eq!(decode(encoded(needs, None)), later);
        let raised = Settings {
            version: needs,
            ..Default::default()
        };
        assert_eq!(decode(encoded(0, Some(Op::SetSettings(raised)))), later);
        assert_eq!(decode(encoded(0, None)), Err(Unknown::Operation));
        // Field 100 is an operation that does not exist yet.
        let future = Bytes::from_static(&[0xa2, 0x06, 0x00]);
        assert_eq!(decode(future), Err(Unknown::Operation));
        let torn = Bytes::from_static(&[0x52, 0x7f, 0x00]);
        assert!(matches!(decode(torn), Err(Unknown::Undecodable(_))));
    }

    #[test]
    fn a_batch_gives_its_commands_in_order_and_holds_no_batch_and_nothing_unknown() {
        let put = |key: &'static [u8]| {
            let put = PutRequest {
                key: Bytes::from_static(key),
                ..Default::default()
            };
            encoded(0, Some(Op::Put(put)))
        };
        let one = |bytes| decode(bytes).unwrap();
        let alone = decode_entry(put(b"a")).unwrap();
        assert_eq!(alone, [one(put(b"a"))]);
        let batch = encode_entry(vec![put(b"a"), put(b"b")]);
        let commands = decode_entry(batch.clone()).unwrap();
        assert_eq!(commands, [one(put(b"a")), one(put(b"b"))]);
        assert_eq!(decode(batch.clone()), Err(Unknown::Batch));
        let nested = encode_entry(vec![put(b"a"), batch]);
        assert_eq!(decode_entry(nested), Err(Unknown::Batch));
        let register = encoded(0, Some(Op::Register(Default::default())));
        let registers = encode_entry(vec![put(b"a"), register]);
        assert_eq!(decode_entry(registers), Err(Unknown::Batch));
        let unknown = encode_entry(vec![put(b"a"), encoded(0, None)]);
        assert_eq!(decode_entry(unknown), Err(Unknown::Operation));
    }

    #[test]
    fn each_command_of_an_entry_gets_its_time() {
        let put = || encoded(0, Some(Op::Put(PutRequest::default())));
        for (entry, commands) in [(put(), 1), (encode_entry(vec![put(), put()]), 2)] {
            let decoded = decode_entry(dated(&entry, 77)).unwrap();
            let times: Vec<_> = decoded.iter().map(|it| it.time_ms).collect();
            assert_eq!(times, vec![77; commands]);
        }
    }

    #[test]
    fn a_write_that_may_be_large_is_known_at_any_depth() {
        let delete = |prev_kv, range_end: &'static str| DeleteRangeRequest {
            key: "a".into(),
            range_end: range_end.into(),
            prev_kv,
        };
        let txn = |request| {
            let failure = vec![RequestOp {
                request: Some(request),
            }];
            TxnRequest {
                failure,
                ..Default::default()
            }
        };
        let inside = |request| {
            let inner = txn(request);
            can_outgrow_request(&Op::Txn(txn(Request::RequestTxn(inner))))
        };
        let range = |range_end: &'static str| RangeRequest {
            key: "a".into(),
            range_end: range_end.into(),
            ..Default::default()
        };
        assert!(can_outgrow_request(&Op::DeleteRange(delete(true, "z"))));
        assert!(inside(Request::RequestDeleteRange(delete(true, "z"))));
        assert!(inside(Request::RequestRange(range("z"))));
        assert!(can_outgrow_request(&Op::DeleteRange(delete(false, "z"))));
        assert!(!inside(Request::RequestDeleteRange(delete(true, ""))));
        assert!(!inside(Request::RequestRange(range(""))));
        assert!(!inside(Request::RequestPut(PutRequest::default())));
    }
}

//! Applies the commands of the Raft log to the state of a keyspace.

use holdfast_proto::{
    command::{
        self, Answer, Command, LeaseCheckpointed, Register, Registered, Restore, Restored,
        Settings, answer::Result as Outcome, command::Op,
    },
    etcdserverpb::{
        CompactionRequest, CompactionResponse, LeaseGrantResponse, LeaseRevokeResponse,
        ResponseHeader,
    },
    mvccpb::Event,
};
use prost::Message;

use crate::{
    Deferred, Reader, Revisions, StateError, Write,
    error::{Fail, Refusal},
    execution::Execution,
    lease, lease_guard,
    load::Room,
    meta, record, restore,
    retry::{ANSWER_BYTES_MAX, Admission, Limits, RetryTable},
    version::{self, REGISTRATION, Unknown},
};

/// The longest answer that [`Asker::Short`] gets, unless it comes from the retry table.
pub const SHORT_ANSWER_BYTES_MAX: usize = 16 * 1024;

/// The result of applying a command: its answer and the records to write.
#[derive(Clone, Debug, PartialEq)]
pub struct Applied {
    /// The answer for the client, which is the same on every replica. Its headers hold only the revision.
    pub answer: Answer,
    /// True if the command has succeeded, but its answer exceeds the size that the [`Asker`] accepts and may lack keys.
    pub is_cut: bool,
    /// The records that the caller must make readable, in order and with the applied position, before the next `apply`.
    pub writes: Vec<Write>,
}

/// Which kind of caller waits on this replica for a command's answer. It does not affect the records that are written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Asker {
    /// A caller waits for the whole answer.
    Waiting,
    /// A caller waits for an answer with up to this many bytes of keys and values. A longer answer may lack keys.
    Within(usize),
    /// A caller waits for a short answer. If the answer is longer, the caller reads it later with [`crate::answer_at`].
    Short,
    /// No caller waits on this replica, so the answer is built only if the retry table stores it.
    Absent,
}

/// The in-memory part of a keyspace's state: its revisions and the index of its retry table. It holds no keys or
/// values.
///
/// - It can be rebuilt from the records: `load` after the writes of `apply` gives an equal machine.
/// - A failed `apply` leaves it unchanged.
/// - Neither the current nor the compact revision ever falls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateMachine {
    revisions: Revisions,
    /// The state machine version that the state was upgraded to. It is 1 for a state without settings.
    version: u32,
    retries: RetryTable,
    /// Set during a restore from a backup: the revision at which the keyspace will continue afterwards.
    restoring: Option<i64>,
    /// Whether a restore has replaced the keyspace, so that its keys and leases never change again.
    is_sealed: bool,
}

impl StateMachine {
    /// Loads the state machine from the store: the revisions, the settings and the retry table. An empty store gives a
    /// new keyspace.
    pub fn load<R: Reader>(reader: &R, limits: Limits) -> Result<Self, StateError<R::Error>> {
        let revisions = meta::load_revisions(reader)?;
        let settings = meta::load_settings(reader)?;
        let limits = settings.map_or(limits, Limits::from);
        let retries = RetryTable::load(reader, limits)?;
        Ok(StateMachine {
            revisions,
            version: settings.map_or(1, |settings| settings.version),
            retries,
            restoring: restore::load_unfinished(reader)?,
            is_sealed: restore::is_sealed(reader)?,
        })
    }

    /// Returns the state machine version that the state was upgraded to.
    pub fn version(&self) -> u32 {
        self.version
    }

    /// Returns the current and the compact revision after the last applied command.
    pub fn revisions(&self) -> Revisions {
        self.revisions
    }

    /// Returns whether a restore from a backup has started and is not finished.
    pub fn is_restoring(&self) -> bool {
        self.restoring.is_some()
    }

    /// Returns whether a restore has replaced the keyspace, so that its keys and leases never change again.
    pub fn is_sealed(&self) -> bool {
        self.is_sealed
    }

    /// Returns the revisions to pass to [`crate::snapshot_versions`]. They cover the keys of an unfinished restore.
    pub fn snapshot_revisions(&self) -> Revisions {
        Revisions {
            current: self.restoring.unwrap_or(self.revisions.current),
            ..self.revisions
        }
    }

    /// Applies a command from the log entry at `index`. The index must not be lower than any earlier one, and must be
    /// higher than that of every client registration.
    ///
    /// The call writes nothing: it returns the records to write. `reader` must show the writes of all earlier commands.
    /// A refused request gives `Ok` with an error answer. `Err` means a local failure.
    pub fn apply<R: Reader>(
        &mut self,
        reader: &R,
        index: u64,
        command: &Command,
    ) -> Result<Applied, StateError<R::Error>> {
        self.evaluate(reader, index, command, Asker::Waiting, None)
    }

    /// Like [`Self::apply`], but builds only as much of the answer as `asker` needs.
    pub fn apply_for<R: Reader>(
        &mut self,
        reader: &R,
        index: u64,
        command: &Command,
        asker: Asker,
    ) -> Result<Applied, StateError<R::Error>> {
        self.evaluate(reader, index, command, asker, None)
    }

    /// Like [`Self::apply_for`], with the same records in the same order. The records of range deletions
    /// and revocations are not held in memory: the caller takes them from [`Deferred`] and writes them first.
    pub fn apply_in_steps<R: Reader>(
        &mut self,
        reader: &R,
        index: u64,
        command: &Command,
        asker: Asker,
    ) -> Result<(Deferred, Applied), StateError<R::Error>> {
        let mut deferred = Deferred::default();
        let applied = self.evaluate(reader, index, command, asker, Some(&mut deferred))?;
        if matches!(applied.answer.result, Some(Outcome::Error(_))) {
            // A transaction that is refused after some of its operations must delete nothing.
            deferred = Deferred::default();
        }
        Ok((deferred, applied))
    }

    fn evaluate<R: Reader>(
        &mut self,
        reader: &R,
        index: u64,
        command: &Command,
        asker: Asker,
        deferred: Option<&mut Deferred>,
    ) -> Result<Applied, StateError<R::Error>> {
        version::check(command)?;
        let registered_only = self.version >= REGISTRATION;
        let admission = self.retries.admit(reader, command, registered_only)?;
        let remembered = match admission {
            Admission::Untracked => None,
            Admission::Fresh => Some((&command.client_id, command.request_seq)),
            Admission::Known(answer) => return Ok(Applied::unchanged(answer)),
            Admission::Refused(refusal) => return Ok(Applied::unchanged(refused(refusal))),
        };
        let room = match (asker, remembered) {
            (Asker::Waiting, _) => Room::UNLIMITED,
            // Allow at least `ANSWER_BYTES_MAX`, so that every replica knows if the retry table keeps the answer.
            (Asker::Within(bytes), _) => Room(Some(bytes.max(ANSWER_BYTES_MAX))),
            (_, Some(_)) => Room(Some(ANSWER_BYTES_MAX)),
            (Asker::Short, None) => Room(Some(SHORT_ANSWER_BYTES_MAX)),
            (Asker::Absent, None) => Room(None),
        };
        let (mut applied, revisions) = match &command.op {
            Some(op) if self.is_sealed && version::changes_data(op) => {
                (Applied::unchanged(refused(Refusal::Sealed)), self.revisions)
            }
            Some(Op::Register(request)) => (self.register(index, *request), self.revisions),
            Some(Op::SetSettings(settings)) => (self.set(*settings), self.revisions),
            Some(Op::Restore(request)) if request.seal => (self.seal(), self.revisions),
            Some(Op::Restore(request)) => self.restore(index, request),
            _ => match self.execute(reader, index, command, room, deferred) {
                Ok(done) => done,
                Err(Fail::Refused(refusal)) => {
                    (Applied::unchanged(refused(refusal)), self.revisions)
                }
                Err(Fail::State(error)) => return Err(error),
            },
        };
        debug_assert!(
            revisions.current >= self.revisions.current
                && revisions.compact >= self.revisions.compact,
            "entry {index} goes back from {:?} to {revisions:?}",
            self.revisions
        );
        if revisions != self.revisions {
            applied.writes.push(meta::write_revisions(revisions));
        }
        if let Some((client_id, seq)) = remembered {
            self.retries.remember(
                index,
                (client_id, seq),
                (!applied.is_cut).then_some(&applied.answer),
                revisions.current,
                &mut applied.writes,
            );
        }
        applied.is_cut |=
            asker == Asker::Short && applied.answer.encoded_len() > SHORT_ANSWER_BYTES_MAX;
        self.revisions = revisions;
        Ok(applied)
    }

    /// Registers a client in the retry table, and answers with its new id.
    fn register(&mut self, index: u64, request: Register) -> Applied {
        let mut writes = Vec::new();
        let client_id = self.retries.register(index, request.nonce, &mut writes);
        Applied::of(Outcome::Register(Registered { client_id }), writes)
    }

    /// Stores new settings in the state. The version never decreases.
    fn set(&mut self, asked: Settings) -> Applied {
        let mut writes = Vec::new();
        self.version = self.version.max(asked.version);
        self.retries.set_limits(asked, &mut writes);
        let limits = self.retries.limits();
        let settings = Settings {
            version: self.version,
            retry_clients_max: limits.clients_max as u64,
            retry_bytes_max: limits.retry_bytes_max,
        };
        writes.push(meta::write_settings(&settings));
        Applied::of(Outcome::SetSettings(settings), writes)
    }

    fn seal(&mut self) -> Applied {
        self.is_sealed = true;
        Applied::of(Outcome::Restore(Restored {}), vec![restore::seal()])
    }

    fn restore(&mut self, index: u64, request: &Restore) -> (Applied, Revisions) {
        match restore::step(self.revisions, self.restoring, index, request) {
            Ok(step) => {
                self.restoring = step.unfinished;
                let outcome = Outcome::Restore(Restored {});
                (Applied::of(outcome, step.writes), step.revisions)
            }
            Err(refusal) => (Applied::unchanged(refused(refusal)), self.revisions),
        }
    }

    fn execute<R: Reader>(
        &self,
        reader: &R,
        index: u64,
        command: &Command,
        room: Room,
        deferred: Option<&mut Deferred>,
    ) -> Result<(Applied, Revisions), Fail<R::Error>> {
        if self.is_restoring() {
            return Err(Refusal::Malformed("the keyspace is being restored").into());
        }
        if let (Some(guard), Some(op)) = (&command.lease_guard, &command.op) {
            lease_guard::check(reader, self.revisions, guard, op)?;
        }
        let mut execution = Execution::new(reader, self.revisions, deferred)
            .at(command.time_ms)
            .answering_within(room);
        let outcome = match &command.op {
            Some(Op::Put(request)) => Outcome::Put(execution.put(request)?),
            Some(Op::DeleteRange(request)) => {
                Outcome::DeleteRange(execution.delete_range(request)?)
            }
            Some(Op::Txn(request)) => Outcome::Txn(execution.txn(request)?),
            Some(Op::Compact(request)) => return Ok(self.compact(request)?),
            Some(Op::LeaseGrant(request)) => {
                let (granted, write) = lease::grant(reader, index, request)?;
                let outcome = Outcome::LeaseGrant(LeaseGrantResponse {
                    header: execution.header(),
                    id: request.id,
                    ttl: granted.ttl_seconds as i64,
                    error: String::new(),
                });
                return Ok((Applied::of(outcome, vec![write]), self.revisions));
            }
            Some(Op::LeaseRevoke(request)) => {
                execution.revoke(request.id, None)?;
                Outcome::LeaseRevoke(LeaseRevokeResponse {
                    header: execution.header(),
                })
            }
            Some(Op::LeaseExpire(request)) => {
                execution.revoke(request.id, Some(request.granted_at))?;
                Outcome::LeaseRevoke(LeaseRevokeResponse {
                    header: execution.header(),
                })
            }
            Some(Op::LeaseCheckpoint(request)) => {
                let writes = lease::checkpoint(reader, request)?;
                let outcome = Outcome::LeaseCheckpoint(LeaseCheckpointed {});
                return Ok((Applied::of(outcome, writes), self.revisions));
            }
            // These operations do not change keys or leases, and the caller has already handled them.
            Some(Op::Register(_) | Op::SetSettings(_) | Op::Batch(_) | Op::Restore(_)) | None => {
                return Err(StateError::from(Unknown::Operation).into());
            }
        };
        let revisions = Revisions {
            current: execution.now(),
            ..self.revisions
        };
        let is_cut = execution.is_cut();
        let applied = Applied::of(outcome, execution.finish());
        Ok((Applied { is_cut, ..applied }, revisions))
    }

    /// Advances the compact revision. Garbage collection removes the compacted versions later.
    fn compact(&self, request: &CompactionRequest) -> Result<(Applied, Revisions), Refusal> {
        let Revisions { current, compact } = self.revisions;
        let requested = request.revision;
        if requested <= compact {
            return Err(Refusal::Compacted { requested, compact });
        }
        if requested > current {
            return Err(Refusal::FutureRevision { requested, current });
        }
        let header = ResponseHeader {
            revision: current,
            ..Default::default()
        };
        let outcome = Outcome::Compact(CompactionResponse {
            header: Some(header),
        });
        let revisions = Revisions {
            current,
            compact: requested,
        };
        Ok((Applied::of(outcome, Vec::new()), revisions))
    }
}

impl Applied {
    /// Decodes the watch events of the command, in order. Repeated, refused and read-only commands have none. The
    /// events lack `prev_kv`: as in etcd, a watcher reads it at the previous revision, so that writes need not.
    pub fn events(&self) -> Vec<Event> {
        self.writes.iter().filter_map(record::event).collect()
    }

    fn of(outcome: Outcome, writes: Vec<Write>) -> Self {
        let answer = Answer {
            result: Some(outcome),
        };
        Applied {
            writes,
            ..Self::unchanged(answer)
        }
    }

    fn unchanged(answer: Answer) -> Self {
        Applied {
            answer,
            is_cut: false,
            writes: Vec::new(),
        }
    }
}

fn refused(refusal: Refusal) -> Answer {
    Answer {
        result: Some(Outcome::Error(command::Error::from(refusal))),
    }
}

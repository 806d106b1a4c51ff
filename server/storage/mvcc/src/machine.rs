//! Applies commands.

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

use crate::{
    Deferred, Reader, Revisions, StateError, Write,
    error::{Fail, Refusal},
    execution::Execution,
    lease, meta, record, restore,
    retry::{Admission, Limits, RetryTable},
    version::{self, REGISTRATION, Unknown},
};

/// What applying a command gives.
#[derive(Clone, Debug, PartialEq)]
pub struct Applied {
    /// The same on every replica. Headers hold the revision only.
    pub answer: Answer,
    /// To be made readable before the next `apply`, in order, together with the applied mark.
    pub writes: Vec<Write>,
}

/// The counters of a keyspace and the index of its retry table; no data.
///
/// - It follows from the records: `load` after the writes of `apply` gives an equal machine.
/// - A failed `apply` leaves it as it was.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateMachine {
    revisions: Revisions,
    /// 1 for a state without settings.
    version: u32,
    retries: RetryTable,
    /// The revision at which an unfinished restore will continue.
    restoring: Option<i64>,
}

impl StateMachine {
    /// Reads the counters and scans the retry table. An empty store is a fresh keyspace.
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
        })
    }

    /// Version that the state has been raised to.
    pub fn version(&self) -> u32 {
        self.version
    }

    /// The revisions after the last applied command.
    pub fn revisions(&self) -> Revisions {
        self.revisions
    }

    /// Whether a restore has begun and is not finished.
    pub fn is_restoring(&self) -> bool {
        self.restoring.is_some()
    }

    /// The revisions for [`crate::snapshot_versions`]. They include the keys of an unfinished restore.
    pub fn snapshot_revisions(&self) -> Revisions {
        Revisions {
            current: self.restoring.unwrap_or(self.revisions.current),
            ..self.revisions
        }
    }

    /// Applies a command of the entry at a log index, which is not lower than any before it, and higher than
    /// that of any client that registered.
    ///
    /// Pure: reads through `reader`, which shows the writes of all earlier commands, and returns
    /// what to write. A request that cannot be served is an answer; an error is one of the
    /// machine.
    pub fn apply<R: Reader>(
        &mut self,
        reader: &R,
        index: u64,
        command: &Command,
    ) -> Result<Applied, StateError<R::Error>> {
        self.evaluate(reader, index, command, None)
    }

    /// Like [`Self::apply`], with the same records in the same order. The records of range deletions
    /// and revocations are not held in memory: the caller takes them from [`Deferred`] and writes them first.
    pub fn apply_in_steps<R: Reader>(
        &mut self,
        reader: &R,
        index: u64,
        command: &Command,
    ) -> Result<(Deferred, Applied), StateError<R::Error>> {
        let mut deferred = Deferred::default();
        let applied = self.evaluate(reader, index, command, Some(&mut deferred))?;
        if matches!(applied.answer.result, Some(Outcome::Error(_))) {
            // A transaction that is refused half way deletes nothing.
            deferred = Deferred::default();
        }
        Ok((deferred, applied))
    }

    fn evaluate<R: Reader>(
        &mut self,
        reader: &R,
        index: u64,
        command: &Command,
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
        let (mut applied, revisions) = match &command.op {
            Some(Op::Register(request)) => (self.register(index, *request), self.revisions),
            Some(Op::SetSettings(settings)) => (self.set(*settings), self.revisions),
            Some(Op::Restore(request)) => self.restore(index, request),
            op => match self.execute(reader, index, op.as_ref(), deferred) {
                Ok(done) => done,
                Err(Fail::Refused(refusal)) => {
                    (Applied::unchanged(refused(refusal)), self.revisions)
                }
                Err(Fail::State(error)) => return Err(error),
            },
        };
        if revisions != self.revisions {
            applied.writes.push(meta::write_revisions(revisions));
        }
        if let Some((client_id, seq)) = remembered {
            self.retries.remember(
                index,
                (client_id, seq),
                &applied.answer,
                revisions.current,
                &mut applied.writes,
            );
        }
        self.revisions = revisions;
        Ok(applied)
    }

    /// Makes a client known.
    fn register(&mut self, index: u64, request: Register) -> Applied {
        let mut writes = Vec::new();
        let client_id = self.retries.register(index, request.nonce, &mut writes);
        let outcome = Outcome::Register(Registered { client_id });
        Applied {
            writes,
            ..Applied::unchanged(Answer {
                result: Some(outcome),
            })
        }
    }

    /// Takes over the settings that a command names; the version never goes down.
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
        let outcome = Outcome::SetSettings(settings);
        Applied {
            writes,
            ..Applied::unchanged(Answer {
                result: Some(outcome),
            })
        }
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
        op: Option<&Op>,
        deferred: Option<&mut Deferred>,
    ) -> Result<(Applied, Revisions), Fail<R::Error>> {
        if self.is_restoring() {
            return Err(Refusal::Malformed("the keyspace is being restored").into());
        }
        let mut execution = Execution::new(reader, self.revisions, deferred);
        let outcome = match op {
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
            // None is of the contents, and the caller has dealt with them.
            Some(Op::Register(_) | Op::SetSettings(_) | Op::Batch(_) | Op::Restore(_)) | None => {
                return Err(StateError::from(Unknown::Operation).into());
            }
        };
        let revisions = Revisions {
            current: execution.now(),
            ..self.revisions
        };
        Ok((Applied::of(outcome, execution.finish()), revisions))
    }

    /// Moves the compact revision; `scrub` removes what it leaves behind.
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
        let answer = Answer {
            result: Some(outcome),
        };
        Ok((
            Applied::unchanged(answer),
            Revisions {
                compact: requested,
                ..self.revisions
            },
        ))
    }
}

impl Applied {
    /// The changes in order, made of the records for whoever asks. None for repeats, refusals and
    /// commands that change nothing. None has the version before it: whoever wants that reads it at the
    /// revision before, as etcd does, so that a write does not have to.
    pub fn events(&self) -> Vec<Event> {
        self.writes.iter().filter_map(record::event).collect()
    }

    fn of(outcome: Outcome, writes: Vec<Write>) -> Self {
        let answer = Answer {
            result: Some(outcome),
        };
        Applied { answer, writes }
    }

    fn unchanged(answer: Answer) -> Self {
        Applied {
            answer,
            writes: Vec::new(),
        }
    }
}

fn refused(refusal: Refusal) -> Answer {
    Answer {
        result: Some(Outcome::Error(command::Error::from(refusal))),
    }
}

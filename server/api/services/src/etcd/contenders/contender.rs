//! One call of `Lock` or `Campaign`: how it joins the queue, gets the lock, or leaves.
//!
//! Calls with the same lease share one key. They can overlap on different nodes, as a retry does with the attempt
//! before it. The call that wrote the key last *owns* it.
//!
//! - Only the owner gets the lock. So no other call has got it while the key is unchanged.
//! - A call that gives up deletes the key only if it is unchanged, and only if no earlier call can hold the lock.
//! - A waiter whose key was taken over takes it back. A call that took a key over leaves time for that before it
//!   deletes the key.
//! - A write has a retry id, so a call learns whether it owns the key even after a failover.

use std::time::Instant;

use bytes::Bytes;
use holdfast_consensus::{
    group::OwnWrite,
    watch::{KeyRange, Watch},
};
use holdfast_proto::{
    command::{Command, answer::Result as Outcome, command::Op},
    etcdserverpb::{
        Compare, PutRequest, RangeRequest, RequestOp, ResponseHeader, TxnRequest, TxnResponse,
        compare::{CompareTarget, TargetUnion},
        range_request::SortOrder,
        request_op::Request as Operation,
    },
    framing::framed,
    mvccpb::KeyValue,
};
use holdfast_rpcs::Rpc;
use tokio::{
    sync::oneshot,
    time::{sleep, sleep_until},
};
use tonic::Status;

use super::{Holder, Queues, created_at, delete, equal, first_of, found, revision};
use crate::{
    etcd::kv::mismatch,
    forward::no_replica::Elsewhere,
    limits::{REQUEST_TIMEOUT_DEFAULT, lease as limits},
    status,
};

/// The state of one call.
pub(super) struct Contender {
    queues: Queues,
    name: Bytes,
    key: Bytes,
    lease: i64,
    value: Bytes,
    /// The revision of this call's last write of the key, and the time from which the call may delete that version.
    written: Option<(i64, Instant)>,
    /// A write whose outcome is not known yet.
    unsettled: Option<(OwnWrite, Purpose)>,
}

/// Why a call writes its key.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    /// The key does not exist.
    Create,
    /// Another call owns the key, which is not first in the queue.
    Wait,
    /// Another call owns the key, and may hold the lock.
    Hold,
}

/// What a call has to do next.
enum Step {
    Return(Option<ResponseHeader>),
    /// Rewrite the lock key, which another call with the same lease wrote last. The value is the preceding key in the
    /// queue, if there is one.
    TakeOver(Option<KeyValue>),
    /// Create the lock key again, because another call with the same lease deleted it before this one could rewrite it.
    Join,
}

fn operations(all: impl IntoIterator<Item = Operation>) -> Vec<RequestOp> {
    all.into_iter()
        .map(|it| RequestOp { request: Some(it) })
        .collect()
}

fn request_deadline() -> Instant {
    Instant::now() + REQUEST_TIMEOUT_DEFAULT
}

impl Contender {
    pub(super) fn new(queues: Queues, name: Bytes, lease: i64, value: Bytes) -> Self {
        let sign = if lease < 0 { "-" } else { "" };
        let suffix = format!("/{sign}{:x}", lease.unsigned_abs());
        Self {
            queues,
            key: [&name[..], suffix.as_bytes()].concat().into(),
            name,
            lease,
            value,
            written: None,
            unsettled: None,
        }
    }

    /// Joins the queue and waits for the lock, or until `call` is closed. A write is never interrupted.
    pub(super) async fn acquire<T>(
        &mut self,
        call: &mut oneshot::Sender<T>,
    ) -> Result<Holder, Status> {
        let mut create_revision = self.join().await?;
        let header = loop {
            let step = tokio::select! {
                biased;
                () = call.closed() => return Err(Status::cancelled("etcdserver: request canceled")),
                step = self.next_step(create_revision) => step?,
            };
            let mut conditions = vec![created_at(&self.key, create_revision)];
            match step {
                Step::Return(header) => break header,
                Step::Join => create_revision = self.join().await?,
                Step::TakeOver(Some(before)) => {
                    conditions.push(created_at(&before.key, before.create_revision));
                    self.write(conditions, Purpose::Wait).await?;
                }
                Step::TakeOver(None) => {
                    let answer = self.write(conditions, Purpose::Hold).await?;
                    if answer.succeeded {
                        break answer.header;
                    }
                }
            }
        };
        Ok(Holder {
            header,
            key: self.key.clone(),
            create_revision,
            lease: self.lease,
        })
    }

    fn get(&self) -> Operation {
        Operation::RequestRange(RangeRequest {
            key: self.key.clone(),
            keys_only: true,
            ..Default::default()
        })
    }

    /// Creates the key unless it exists. Returns its create revision, which is its place in the queue.
    async fn join(&mut self) -> Result<i64, Status> {
        let is_missing = vec![created_at(&self.key, 0)];
        let answer = self.write(is_missing, Purpose::Create).await?;
        Ok(found(&answer, 0).map_or(revision(&answer), |kv| kv.create_revision))
    }

    /// Writes the key if the conditions hold, and otherwise reads it.
    async fn write(
        &mut self,
        compare: Vec<Compare>,
        purpose: Purpose,
    ) -> Result<TxnResponse, Status> {
        let put = Operation::RequestPut(PutRequest {
            key: self.key.clone(),
            value: self.value.clone(),
            lease: self.lease,
            ..Default::default()
        });
        let txn = TxnRequest {
            compare,
            success: operations([put]),
            failure: operations([self.get()]),
        };
        self.queues.admit(txn.clone()).await?;
        let write = self.queues.group.own_write(Op::Txn(txn));
        self.propose(write, purpose).await
    }

    /// Proposes a write of the key, and records what is known of its outcome.
    async fn propose(
        &mut self,
        mut write: OwnWrite,
        purpose: Purpose,
    ) -> Result<TxnResponse, Status> {
        let Queues { context, group, .. } = &self.queues;
        let proposed = match group.propose_own(&mut write, request_deadline()).await {
            Ok(proposed) => proposed,
            Err(error) => {
                context.metrics.proposals_failed.inc();
                if write.may_be_applied() && purpose != Purpose::Hold {
                    self.unsettled = Some((write, purpose));
                }
                return Err(status::group(&error));
            }
        };
        let mut answer = match proposed.answer.result {
            Some(Outcome::Txn(answer)) => answer,
            Some(Outcome::Error(error)) => return Err(status::answered(&error)),
            Some(other) => return Err(mismatch(&other)),
            None => return Err(Status::internal("holdfast: the command has no answer")),
        };
        if answer.succeeded {
            let kept_until = match purpose {
                Purpose::Create => Some(Instant::now()),
                Purpose::Wait => Some(context.reporter.deadline(limits::LOCK_SHARED_KEPT_FOR)),
                Purpose::Hold => None,
            };
            self.written = kept_until.map(|time| (revision(&answer), time));
        }
        context.complete(&mut answer.header, proposed.term);
        Ok(answer)
    }

    /// Waits until this call has something to do. It is safe to cancel.
    async fn next_step(&self, create_revision: i64) -> Result<Step, Status> {
        let before_me = Operation::RequestRange(RangeRequest {
            sort_order: if holdfast_planted::waits_only_for_holder() {
                SortOrder::Ascend.into()
            } else {
                SortOrder::Descend.into()
            },
            max_create_revision: create_revision - 1,
            keys_only: true,
            ..first_of(&self.name)
        });
        loop {
            let still_there = Some(created_at(&self.key, create_revision));
            let answer = self
                .queues
                .txn(still_there, [self.get(), before_me.clone()])
                .await?;
            let (me, before) = (found(&answer, 0), found(&answer, 1));
            let Some((written_at, _)) = self.written else {
                return Ok(me.map_or(Step::Join, |_| Step::TakeOver(before.cloned())));
            };
            let me = me.ok_or_else(|| Status::unknown("mutex: session is expired"))?;
            if me.mod_revision != written_at {
                if before.is_some() {
                    // Two waiting calls with the same lease rewrite their shared key in turn. The pause limits the
                    // rate.
                    sleep(limits::LOCK_RECLAIM_AFTER).await;
                }
                return Ok(Step::TakeOver(before.cloned()));
            }
            let Some(before) = before else {
                return Ok(Step::Return(answer.header));
            };
            let changes = [(&before.key, true), (&self.key, false)].map(|(key, no_put)| Watch {
                range: KeyRange {
                    key: Bytes::copy_from_slice(key),
                    end: Bytes::new(),
                },
                next: revision(&answer) + 1,
                no_put,
                ..Watch::default()
            });
            let mut feed = self.queues.feed(changes);
            self.queues.next_events(&self.name, &mut feed).await?;
            holdfast_planted::planted!(LockWithTwoHolders => return Ok(Step::Return(answer.header)));
        }
    }

    /// Deletes the key if this call owns it. Neither the caller's permissions nor a quota apply.
    pub(super) async fn leave(mut self) {
        let give_up_at = Instant::now() + limits::LOCK_LEAVE_MAX;
        while let Some((write, purpose)) = self.unsettled.take() {
            let has_stopped = self.queues.group.leadership().borrow().stopped.is_some();
            if has_stopped || Instant::now() >= give_up_at {
                break;
            }
            if self.propose(write, purpose).await.is_err() {
                sleep(limits::LOCK_LEAVE_PAUSE).await;
            }
        }
        let Some((written_at, kept_until)) = self.written else {
            return;
        };
        sleep_until(kept_until.into()).await;
        let unchanged = TargetUnion::ModRevision(written_at);
        let txn = TxnRequest {
            compare: vec![equal(&self.key, CompareTarget::Mod, unchanged)],
            success: operations([delete(&self.key)]),
            failure: Vec::new(),
        };
        while !self.run_anywhere(&txn).await {
            if Instant::now() >= give_up_at {
                let keyspace = self.queues.group.keyspace();
                return tracing::warn!(
                    keyspace,
                    "a waiter for a lock could not be removed; its key stays until its lease ends"
                );
            }
            sleep(limits::LOCK_LEAVE_PAUSE).await;
        }
    }

    /// Runs a transaction as this node, even if the replica has moved away. Returns false if it must be repeated.
    async fn run_anywhere(&self, txn: &TxnRequest) -> bool {
        let Queues { context, group, .. } = &self.queues;
        if context
            .registry
            .known()
            .is_some_and(|it| it.dropped.contains(group.id()))
        {
            return true;
        }
        if let Some(here) = context.keyspaces.by_name(group.keyspace()) {
            let command = Command {
                op: Some(Op::Txn(txn.clone())),
                ..Default::default()
            };
            return here.id() != group.id()
                || here.propose(command, request_deadline()).await.is_ok();
        }
        let elsewhere = Elsewhere::new(group.keyspace(), context.own_headers());
        let frame = framed(txn).expect("a key is far below 4 GiB");
        let answer = context.forward(Rpc::KvTxn, &elsewhere, frame, Some(request_deadline()));
        // Only an error has its status in the headers.
        status::code_in(answer.await.headers()).is_none()
    }
}

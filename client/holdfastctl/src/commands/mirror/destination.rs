//! Writes to the destination of a mirror, and maintains the state key, which stores the mirror's position.
//!
//! Each transaction compares and rewrites the state key. As a result, the position changes atomically with the data. A
//! delayed duplicate of an old transaction has no effect, and a mirror stops when another one takes over the key.

use std::io;

use holdfast_client::{Bytes, Client, Compare, Event, EventType, KeyValue, Op, Put};
use serde::{Deserialize, Serialize};

use super::{
    batch::{Batcher, Change, TXN_BYTES_MAX, size},
    plan::{self, Deletions},
    read::find_ranges,
};
use crate::exit::Failure;

/// The value of the state key.
#[derive(Deserialize, Serialize)]
struct State {
    /// The source cluster, keyspace and prefixes. The stored revision is valid only for this source.
    source: String,
    /// All changes up to this source revision are applied. 0 until the first copy is complete.
    revision: i64,
    /// A random id of the mirror process that wrote this state.
    writer: u32,
}

struct StateKey {
    key: Bytes,
    state: State,
    /// The revision of the last write to the key.
    mod_revision: i64,
}

pub(super) struct Destination {
    pub(super) client: Client,
    ops_max: usize,
    state_key: Option<StateKey>,
}

impl Destination {
    pub(super) fn new(client: Client, ops_max: usize) -> Self {
        Self {
            client,
            ops_max,
            state_key: None,
        }
    }

    /// Takes over the state key. Returns the source revision stored in it, or 0 if there is none.
    pub(super) async fn resume(&mut self, key: Bytes, source: String) -> Result<i64, Failure> {
        let mut state = State {
            source,
            revision: 0,
            writer: rand::random(),
        };
        let stored = self.client.get(key.clone()).first().await?;
        state.revision = revision_in(stored, &state.source)?;
        // Write the state key unconditionally, because a busy mirror would make every comparison fail. If this process
        // ends now, the stored revision may be a little old, which only repeats some changes.
        let value = serde_json::to_vec(&state).map_err(io::Error::from)?;
        let taken = self.client.put(key.clone(), value).prev_kv().await?;
        let revision = revision_in(taken.prev_kv, &state.source)?;
        self.state_key = Some(StateKey {
            key,
            state,
            mod_revision: taken.header.map_or(0, |header| header.revision),
        });
        self.write(&[], Some(revision)).await?;
        Ok(revision)
    }

    pub(super) fn is_state_key(&self, key: &[u8]) -> bool {
        self.state_key
            .as_ref()
            .is_some_and(|state| state.key == key)
    }

    /// Returns the source revision that is stored in the state key, or `None` without a state key.
    pub(super) fn stored_revision(&self) -> Option<i64> {
        self.state_key.as_ref().map(|key| key.state.revision)
    }

    pub(super) fn batcher(&self) -> Batcher {
        Batcher::new(self.ops_for_changes())
    }

    fn ops_for_changes(&self) -> usize {
        self.ops_max - usize::from(self.state_key.is_some())
    }

    /// Returns the operations of one transaction that applies all the changes.
    async fn operations(&self, changes: &[Change]) -> Result<Vec<Op>, Failure> {
        let mut changes = Vec::from_iter(changes);
        let is_large = changes.iter().copied().map(size).sum::<usize>() > TXN_BYTES_MAX;
        if is_large {
            // Only the deletes of adjacent keys can be joined.
            changes.sort_by_key(|change| &change.key);
        }
        let events: Vec<Event> = changes.into_iter().map(event).collect();
        let mut steps = plan::steps(&events);
        // One range delete in the source can end more keys than a request can name.
        if is_large {
            let mut deletions = Deletions::of(&events);
            find_ranges(&self.client, &mut deletions).await?;
            steps = deletions.join(steps);
        }
        let ops = steps.iter().map(plan::operation).collect();
        Ok(plan::nest(ops, self.ops_for_changes()))
    }

    /// Applies the changes in one transaction. If they complete a source revision, `revision` is its number.
    pub(super) async fn write(
        &mut self,
        changes: &[Change],
        revision: Option<i64>,
    ) -> Result<(), Failure> {
        let ops = self.operations(changes).await?;
        let txn = self.client.txn().and_then(ops);
        let Some(StateKey {
            key,
            state,
            mod_revision,
        }) = &mut self.state_key
        else {
            if !changes.is_empty() {
                txn.await?;
            }
            return Ok(());
        };
        let next = State {
            source: state.source.clone(),
            revision: revision.unwrap_or(state.revision),
            writer: state.writer,
        };
        let value = serde_json::to_vec(&next).map_err(io::Error::from)?;
        let txn = txn.and_then([Put::new(key.clone(), value)]);
        loop {
            let is_unchanged = Compare::mod_revision(key.clone()).equal(*mod_revision);
            let response = txn.clone().when([is_unchanged]).await?;
            if response.succeeded {
                *mod_revision = response.header.map_or(0, |header| header.revision);
                *state = next;
                return Ok(());
            }
            // An earlier write of this process may have succeeded without an answer.
            let stored = self
                .client
                .get(key.clone())
                .first()
                .await?
                .unwrap_or_default();
            let stored_state = serde_json::from_slice::<State>(&stored.value);
            if !stored_state.is_ok_and(|stored| stored.writer == state.writer) {
                let message =
                    "another process has changed the state key; only one mirror may use it";
                return Err(io::Error::other(message).into());
            }
            *mod_revision = stored.mod_revision;
        }
    }
}

/// Returns the source revision in a state key, or 0 if there is no such key. Fails if it belongs to another source.
fn revision_in(stored: Option<KeyValue>, source: &str) -> Result<i64, Failure> {
    let Some(stored) = stored else {
        return Ok(0);
    };
    let state = serde_json::from_slice::<State>(&stored.value)
        .map_err(|_| Failure::usage("the state key holds other data; choose another key"))?;
    if state.source != source {
        return Err(Failure::usage(format!(
            "the state key belongs to the mirror of {}; choose another key",
            state.source
        )));
    }
    Ok(state.revision)
}

fn event(change: &Change) -> Event {
    let kind = match change.put {
        Some(_) => EventType::Put,
        None => EventType::Delete,
    };
    let (value, lease) = change.put.clone().unwrap_or_default();
    let kv = KeyValue {
        key: change.key.clone(),
        value,
        lease,
        ..Default::default()
    };
    Event {
        r#type: kind.into(),
        kv: Some(kv),
        ..Default::default()
    }
}

//! Verifies and reads the database of a stopped node, without changing any of its files.

use std::{collections::BTreeMap, path::Path, sync::Arc};

use bytes::Bytes;
use holdfast_mvcc::Reader;

use super::{MARK_KEY, Mark, StateError, catalogue, database, directory, generation::Prefix};
use crate::engine::{Engine, EngineError, OpenEngine, Progress};

/// The state of one group as it is on disk.
pub struct StoredState {
    pub(super) engine: Arc<dyn Engine>,
    pub(super) prefix: Prefix,
    pub(super) generation: u32,
    /// The index of the last entry whose effect is on disk. Later entries are in the log.
    pub applied_index: u64,
    /// The record that the consensus layer stored with the applied index.
    pub applied_record: Option<Bytes>,
}

/// Returns the engine that created the database in `dir`, or `None` if there is no database.
pub fn engine_of(dir: &Path) -> Result<Option<Arc<dyn OpenEngine>>, StateError> {
    let current = directory::current(dir)?;
    current
        .map(|(path, name)| directory::opener_named(&name, &path))
        .transpose()
}

/// Verifies every file of the database in `dir`, and returns the states by group. Blocks on I/O.
///
/// An engine that cannot open a database without writing works on a copy in the empty directory `scratch`.
pub fn inspect(
    dir: &Path,
    scratch: &Path,
    progress: Progress<'_>,
) -> Result<BTreeMap<u64, StoredState>, StateError> {
    let Some((path, name)) = directory::current(dir)? else {
        return Ok(BTreeMap::new());
    };
    let engine = directory::opener_named(&name, &path)?.open_verified(&path, scratch, progress)?;
    let engine: Arc<dyn Engine> = engine.into();
    catalogue::read_format(&path, &*engine)?;
    let mut states = BTreeMap::new();
    for (group, generation) in database::read(&path, &*engine)?.groups() {
        states.insert(group, StoredState::read(&engine, group, generation)?);
    }
    Ok(states)
}

impl StoredState {
    pub(super) fn read(
        engine: &Arc<dyn Engine>,
        group: u64,
        generation: u32,
    ) -> Result<Self, EngineError> {
        let prefix = Prefix::new(group, generation);
        let mark = engine.get(&prefix.key(MARK_KEY))?.and_then(Mark::decode);
        Ok(Self {
            engine: engine.clone(),
            prefix,
            generation,
            applied_index: mark.as_ref().map_or(0, |mark| mark.index),
            applied_record: mark.map(|mark| mark.record),
        })
    }
}

impl Reader for StoredState {
    type Error = EngineError;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.engine.get(&self.prefix.key(key))
    }

    fn scan(
        &self,
        start: &[u8],
        end: &[u8],
    ) -> impl Iterator<Item = Result<(Bytes, Bytes), EngineError>> + '_ {
        let (start, end) = (self.prefix.key(start), self.prefix.key(end));
        self.engine.scan(&start, &end).map(|record| {
            let (key, value) = record?;
            Ok((key.slice(self.prefix.as_bytes().len()..), value))
        })
    }
}

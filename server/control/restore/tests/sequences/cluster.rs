//! A simulated cluster: keyspaces with all their events, the calls of a restore, and the writer of the archive.

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use futures_util::future::{BoxFuture, ready};
use holdfast_backup::{
    archive::{Archive, Complete, History, Object, catalog::Catalog},
    encryption::Recipients,
    format::{Encoder, Part},
};
use holdfast_proto::{
    mvccpb::{Event, KeyValue, event::EventType},
    v1::{
        BackupAccounts, BackupChanges, BackupHeader, BackupRecords, BackupTimes,
        BeginRestoreResponse, Keyspace, LoadRequest, RestoreRequest, RestoreResponse,
        backup_times::Mark,
    },
};
use parking_lot::Mutex;

#[derive(Clone, Default)]
pub struct Cluster {
    pub id: String,
    pub groups: BTreeMap<String, Group>,
    pub accounts: BackupAccounts,
    /// The catalogs that it has written: their number, and the last one.
    pub catalog: (u64, Option<Catalog>),
    last_group: u64,
}

/// A keyspace.
#[derive(Clone, Default)]
pub struct Group {
    pub record: Keyspace,
    pub revision: i64,
    pub keys: BTreeMap<Bytes, KeyValue>,
    /// The revisions that the archive lacks, each with its time and its events.
    pub unarchived: Vec<(Mark, Vec<Event>)>,
    /// The last revision in the archive. `None` if the next object must be a base.
    pub archived: Option<i64>,
}

impl Cluster {
    pub fn create(&mut self, name: &str) -> &mut Group {
        self.last_group += 1;
        let mut group = Group {
            revision: 1,
            ..Group::default()
        };
        (group.record.name, group.record.group_id) = (name.to_owned(), self.last_group);
        self.groups.insert(name.to_owned(), group);
        self.group(name)
    }

    pub fn group(&mut self, name: &str) -> &mut Group {
        self.groups.get_mut(name).unwrap()
    }

    /// Writes all that the archive lacks.
    pub async fn archive(&mut self, archive: &Archive, now_ms: u64) {
        let catalog = Catalog {
            accounts: self.accounts.clone(),
            keyspaces: Catalog::entries(self.groups.values().map(|it| &it.record)),
        };
        if self.catalog.1.as_ref() != Some(&catalog) {
            let (number, catalogs, plain) = (
                self.catalog.0 + 1,
                archive.catalogs(&self.id),
                Recipients::default(),
            );
            catalogs
                .write(number, now_ms, &catalog, &plain)
                .await
                .unwrap();
            self.catalog = (number, Some(catalog));
        }
        for (name, group) in &mut self.groups {
            if let Some(id) = group.history(&self.id) {
                group.archive(&archive.history(name, &id), now_ms).await;
            }
        }
    }

    fn restore(&mut self, name: &str, request: &RestoreRequest) -> RestoreResponse {
        let begin = request.begin.clone().unwrap();
        if begin.check_only {
            return RestoreResponse::default();
        }
        let mut floor = begin.backup_revision.max(request.revision_seen);
        if let Some(mut replaced) = self.groups.remove(name) {
            floor = floor.max(replaced.revision);
            if request.keep_replaced && replaced.revision > 1 {
                replaced.record.name = replaced.record.name_when_kept();
                (replaced.record.kept_from, replaced.record.kept_until_ms) =
                    (name.to_owned(), u64::MAX);
                self.groups.insert(replaced.record.name.clone(), replaced);
            }
        }
        let group = self.create(name);
        group.revision = floor + 100;
        group.record.restored_revision = group.revision;
        group.record.restored_from.clone_from(&request.origin);
        group.record.settings = begin.settings;
        RestoreResponse {
            begun: Some(BeginRestoreResponse {
                group_id: group.record.group_id,
                revision: group.revision,
                load_bytes_max: 50,
            }),
            ..RestoreResponse::default()
        }
    }
}

impl Group {
    /// Returns the id of the history that this keyspace writes, if it is backed up.
    pub fn history(&self, cluster: &str) -> Option<String> {
        let is_backed_up = self.record.is_backed_up() && self.revision > 1;
        is_backed_up.then(|| format!("{cluster}-{}", self.record.group_id))
    }

    /// Makes one revision. A key without a value is deleted.
    pub fn write(&mut self, writes: Vec<(Bytes, Option<Bytes>)>, time_ms: u64) {
        self.revision += 1;
        let (revision, mut events) = (self.revision, Vec::new());
        for (key, value) in writes {
            let old = self.keys.remove(&key);
            let mut kv = KeyValue {
                key: key.clone(),
                mod_revision: revision,
                ..KeyValue::default()
            };
            let mut kind = EventType::Delete;
            if let Some(value) = value {
                (kind, kv.value) = (EventType::Put, value);
                (kv.create_revision, kv.version) =
                    old.map_or((revision, 1), |it| (it.create_revision, it.version + 1));
                self.keys.insert(key, kv.clone());
            }
            events.push(Event {
                r#type: kind.into(),
                kv: Some(kv),
                prev_kv: None,
            });
        }
        self.unarchived.push((Mark { revision, time_ms }, events));
    }

    pub fn compact(&mut self) {
        if !self.unarchived.is_empty() {
            self.archived = None;
        }
    }

    pub fn snapshot(&self, time_ms: u64) -> Vec<Bytes> {
        let header = BackupHeader {
            name: self.record.name.clone(),
            settings: self.record.settings.clone(),
            revision: self.revision,
            time_ms,
            ..BackupHeader::default()
        };
        let records = BackupRecords {
            keys: self.keys.values().cloned().collect(),
            leases: Vec::new(),
        };
        encoded([Part::Keyspace(header), Part::Records(records)])
    }

    async fn archive(&mut self, history: &History, now_ms: u64) {
        let (marks, events): (Vec<Mark>, Vec<_>) = self.unarchived.drain(..).unzip();
        let mut object = Object {
            after: self.archived.unwrap_or(0),
            through: self.revision,
            time_ms: now_ms,
            bytes: 0,
        };
        if self.archived.is_none() {
            upload(history, &object, self.snapshot(now_ms)).await;
        } else if let Some(last) = marks.last() {
            object.time_ms = last.time_ms;
            let changes = BackupChanges {
                events: events.concat(),
                leases: Vec::new(),
            };
            let parts = [Part::Times(BackupTimes { marks }), Part::Changes(changes)];
            upload(history, &object, encoded(parts)).await;
        }
        self.archived = Some(self.revision);
        let complete = Complete {
            revision: self.revision,
            time_ms: now_ms,
        };
        history.note_complete(complete).await.unwrap();
    }
}

fn encoded(parts: [Part; 2]) -> Vec<Bytes> {
    let mut encoder = Encoder::default();
    let mut pieces = Vec::from(parts.map(|part| encoder.encode(part)));
    pieces.push(encoder.finish());
    pieces
}

async fn upload(history: &History, object: &Object, pieces: Vec<Bytes>) {
    let mut upload = history.upload(object, &Recipients::default());
    for piece in pieces {
        upload.write(piece).await.unwrap();
    }
    history.finish(upload, object, 0, 0).await.unwrap();
}

/// A cluster as a restore calls it.
#[derive(Clone, Default)]
pub struct Shared(pub Arc<Mutex<Cluster>>);

impl holdfast_restore::load::Cluster for Shared {
    type Error = String;

    fn restore(
        &self,
        keyspace: &str,
        request: RestoreRequest,
    ) -> BoxFuture<'static, Result<RestoreResponse, String>> {
        Box::pin(ready(Ok(self.0.lock().restore(keyspace, &request))))
    }

    fn load(&self, keyspace: &str, request: LoadRequest) -> BoxFuture<'static, Result<(), String>> {
        let keys = request.records.unwrap().keys.into_iter();
        self.0
            .lock()
            .group(keyspace)
            .keys
            .extend(keys.map(|kv| (kv.key.clone(), kv)));
        Box::pin(ready(Ok(())))
    }
}

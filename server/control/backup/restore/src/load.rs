//! Runs the steps of a plan: loads each keyspace into the cluster.
//!
//! ```text
//!   ask whether every step would be accepted ─▶ for each: begin ─▶ load … ─▶ finish
//! ```
//!
//! A keyspace that has data is loaded under a temporary name, and the cluster then switches to it.

use std::fmt::Display;

use futures_util::{StreamExt, TryStreamExt, future::BoxFuture, stream::FuturesUnordered};
use holdfast_backup::{Source, format::Part, limits::CHUNK_BYTES};
use holdfast_proto::v1::{
    BackupRecords, BeginRestoreResponse, LoadRequest, PlannedKeyspace, RestoreRequest,
    RestoreResponse,
};
use prost::Message;
use tokio::task::JoinHandle;

use crate::{Plan, Step, limits::LOADS_RUNNING_MAX};

/// The two calls with which a restore changes a cluster. Each retries its request when that is safe.
pub trait Cluster: Sync {
    /// Why a call has failed.
    type Error: Display + Send + 'static;

    /// Calls the RPC `Backups.Restore` for a keyspace.
    fn restore(
        &self,
        keyspace: &str,
        request: RestoreRequest,
    ) -> BoxFuture<'static, Result<RestoreResponse, Self::Error>>;

    /// Calls the RPC `Backups.Load` for a keyspace.
    fn load(
        &self,
        keyspace: &str,
        request: LoadRequest,
    ) -> BoxFuture<'static, Result<(), Self::Error>>;
}

/// What a running restore reports.
pub enum Event<'a> {
    /// The number of keys of one keyspace that have been sent so far.
    Loading(&'a Step, u64),
    /// The restore of one keyspace is done.
    Restored {
        /// The plan's step for this keyspace.
        step: &'a Step,
        /// The revision from which the restored keyspace continues.
        revision: i64,
    },
}

/// Why a restore has stopped in the middle. Each keyspace has its former data or the restored one, or does not serve.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Unfinished(String);

pub(crate) fn stopped(why: impl Display) -> Unfinished {
    Unfinished(why.to_string())
}

fn changed() -> Unfinished {
    stopped("the backup has changed since it was checked")
}

fn only_checked(mut request: RestoreRequest) -> RestoreRequest {
    request.begin.get_or_insert_default().check_only = true;
    request
}

/// Returns the origin text of the empty keyspace that `Backups.SetAside` leaves. Mirrors of other versions compare it.
pub fn set_aside_origin(revision: i64) -> String {
    format!("a mirror that starts again after revision {revision}")
}

/// Returns a dry-run request, which only asks what replacing the keyspace would do.
fn probe(planned: Option<PlannedKeyspace>) -> RestoreRequest {
    let mut request = only_checked(RestoreRequest::default());
    let begin = request.begin.get_or_insert_default();
    (begin.backup_revision, begin.replace) = (1, true);
    begin.settings = planned.clone().and_then(|it| it.settings);
    RestoreRequest { planned, ..request }
}

/// Returns whether a keyspace that exists has data. Unlike a read, this also works while it does not serve.
pub async fn has_data<C: Cluster>(cluster: &C, keyspace: &str) -> Result<bool, C::Error> {
    Ok(cluster.restore(keyspace, probe(None)).await?.deletes_data)
}

/// Returns the revision of a keyspace that exists, like [`has_data`]. `None` if it has data, but the node does not say.
pub async fn revision<C: Cluster>(cluster: &C, keyspace: &str) -> Result<Option<i64>, C::Error> {
    let answer = cluster.restore(keyspace, probe(None)).await?;
    if !answer.deletes_data {
        return Ok(Some(1));
    }
    Ok(Some(answer.replaced_revision).filter(|it| *it > 0))
}

/// Fails if a keyspace was replaced or altered since the plan was made.
pub(crate) async fn check_unchanged<C: Cluster>(
    cluster: &C,
    keyspace: &str,
    seen: PlannedKeyspace,
) -> Result<(), C::Error> {
    cluster.restore(keyspace, probe(Some(seen))).await.map(drop)
}

/// Asks the cluster whether it would accept the restore of each keyspace, and adds its warnings to the plan. If a
/// keyspace cannot be placed, its fallback settings are tried. An error includes the name of its keyspace.
pub async fn check<C: Cluster>(plan: &mut Plan, cluster: &C) -> Result<(), (String, C::Error)> {
    for step in &mut plan.steps {
        let name = step.saved.target.clone();
        let answer = loop {
            match cluster
                .restore(&name, only_checked(step.request.clone()))
                .await
            {
                Err(refusal) if step.fall_back(&refusal.to_string()) => {}
                answer => break answer,
            }
        };
        if answer.map_err(|error| (name.clone(), error))?.deletes_data {
            plan.warnings.push(format!(
                "the present data of {name:?} is deleted when the load begins, because the feature `replace` is not enabled"
            ));
        }
    }
    Ok(())
}

/// Loads all keyspaces of a plan.
pub async fn run<C: Cluster>(
    plan: &Plan,
    sources: &[Source],
    cluster: &C,
    report: &mut (dyn FnMut(Event<'_>) + Send),
) -> Result<(), Unfinished> {
    for (position, source) in sources.iter().enumerate() {
        let mut steps = Vec::from_iter(&plan.steps);
        steps.retain(|step| step.saved.source == Some(position));
        if !steps.is_empty() {
            load_source(source, steps, cluster, report).await?;
        }
    }
    for step in &plan.steps {
        if step.saved.source.is_none() {
            Loader::begin(step, cluster).await?.finish(report).await?;
        }
    }
    Ok(())
}

async fn load_source<C: Cluster>(
    source: &Source,
    mut steps: Vec<&Step>,
    cluster: &C,
    report: &mut (dyn FnMut(Event<'_>) + Send),
) -> Result<(), Unfinished> {
    let (mut parts, mut loader) = (source.parts(), None::<Loader<'_, C>>);
    loop {
        let part = parts.try_next().await.map_err(stopped)?;
        if let Some(Part::Records(records)) = part {
            if let Some(loader) = &mut loader {
                loader.add(records).await?;
                report(Event::Loading(loader.step, loader.keys));
            }
            continue;
        }
        if let Some(loader) = loader.take() {
            loader.finish(report).await?;
        }
        let header = match part {
            Some(Part::Keyspace(header)) => header,
            None if steps.is_empty() => return Ok(()),
            _ => return Err(changed()),
        };
        let is_next = |step: &&Step| step.saved.contents.header.name == header.name;
        if let Some(position) = steps.iter().position(is_next) {
            let step = steps.swap_remove(position);
            if header.revision != step.saved.contents.header.revision {
                return Err(changed());
            }
            loader = Some(Loader::begin(step, cluster).await?);
        }
    }
}

/// Loads one keyspace.
struct Loader<'a, C: Cluster> {
    cluster: &'a C,
    step: &'a Step,
    /// The keyspace that receives the records. It is a temporary one while the target keyspace still serves.
    keyspace: String,
    begun: BeginRestoreResponse,
    /// The records that are collected for the next request.
    chunk: BackupRecords,
    chunk_bytes: usize,
    keys: u64,
    running: FuturesUnordered<JoinHandle<Result<(), C::Error>>>,
}

impl<'a, C: Cluster> Loader<'a, C> {
    async fn begin(step: &'a Step, cluster: &'a C) -> Result<Self, Unfinished> {
        let answer = cluster.restore(&step.saved.target, step.request.clone());
        let answer = answer.await.map_err(stopped)?;
        let staging = Some(answer.staging_keyspace).filter(|it| !it.is_empty());
        Ok(Self {
            cluster,
            step,
            keyspace: staging.unwrap_or_else(|| step.saved.target.clone()),
            begun: answer.begun.unwrap_or_default(),
            chunk: BackupRecords::default(),
            chunk_bytes: 0,
            keys: 0,
            running: FuturesUnordered::new(),
        })
    }

    async fn add(&mut self, records: BackupRecords) -> Result<(), Unfinished> {
        for lease in records.leases {
            self.reserve(lease.encoded_len()).await?;
            self.chunk.leases.push(lease);
        }
        for kv in records.keys {
            self.reserve(kv.encoded_len()).await?;
            self.chunk.keys.push(kv);
            self.keys += 1;
        }
        Ok(())
    }

    async fn reserve(&mut self, record_bytes: usize) -> Result<(), Unfinished> {
        // Allow 5 bytes for the protobuf tag and length of the record.
        let bytes = record_bytes + 5;
        let bytes_max = CHUNK_BYTES.min(self.begun.load_bytes_max as usize);
        if self.chunk_bytes > 0 && self.chunk_bytes + bytes > bytes_max {
            self.wait_for(LOADS_RUNNING_MAX - 1).await?;
            self.send(false);
        }
        self.chunk_bytes += bytes;
        Ok(())
    }

    fn send(&mut self, finish: bool) {
        self.chunk_bytes = 0;
        let request = LoadRequest {
            group_id: self.begun.group_id,
            records: Some(std::mem::take(&mut self.chunk)),
            keep_leases: self.step.keep_leases,
            finish,
        };
        // Spawn a task, so that the request makes progress while the backup is read.
        self.running
            .push(tokio::spawn(self.cluster.load(&self.keyspace, request)));
    }

    /// Waits until at most `running_max` requests are in flight.
    async fn wait_for(&mut self, running_max: usize) -> Result<(), Unfinished> {
        while self.running.len() > running_max
            && let Some(done) = self.running.next().await
        {
            done.map_err(stopped)?.map_err(stopped)?;
        }
        Ok(())
    }

    async fn finish(
        mut self,
        report: &mut (dyn FnMut(Event<'_>) + Send),
    ) -> Result<(), Unfinished> {
        let step = self.step;
        if self.keys != step.saved.contents.keys {
            return Err(changed());
        }
        for finish in [false, true] {
            self.send(finish);
            self.wait_for(0).await?;
        }
        if self.keyspace != step.saved.target {
            let switch = RestoreRequest {
                staged_group_id: self.begun.group_id,
                ..step.request.clone()
            };
            self.keyspace.clone_from(&step.saved.target);
            let switched = self.cluster.restore(&self.keyspace, switch).await;
            self.begun = switched.map_err(stopped)?.begun.unwrap_or_default();
            self.send(true);
            self.wait_for(0).await?;
        }
        report(Event::Restored {
            step,
            revision: self.begun.revision,
        });
        Ok(())
    }
}

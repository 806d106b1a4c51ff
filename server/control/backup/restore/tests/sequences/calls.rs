//! The calls with which a restore changes a simulated cluster. The restore program can be killed after any call.

use std::sync::Arc;

use futures_util::future::{BoxFuture, ready};
use holdfast_proto::v1::{
    BeginRestoreResponse, KeyspaceSettings, LoadRequest, PlannedKeyspace, RestoreLog,
    RestoreRequest, RestoreResponse,
};
use holdfast_restore::{Addition, load, operation::Recorder};
use parking_lot::Mutex;

use crate::cluster::Cluster;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Call {
    Record,
    Begin,
    Load,
    Finish,
    Switch,
    Drop,
    Import,
    End,
}

/// One simulated run of the program that performs a restore.
pub struct Program {
    pub cluster: Arc<Mutex<Cluster>>,
    pub has_records: bool,
    /// `Ok` has the number of calls that the program may still make before it is killed. `Err` has its last call.
    pub life: Mutex<Result<usize, Call>>,
}

impl Program {
    fn call<T>(
        &self,
        call: Call,
        effect: impl FnOnce(&mut Cluster) -> Result<T, String>,
    ) -> Result<T, String> {
        let killed = |call| format!("killed after {call:?}");
        let mut life = self.life.lock();
        let calls_left = life.map_err(killed)?;
        let answer = effect(&mut self.cluster.lock())?;
        *life = calls_left.checked_sub(1).ok_or(call);
        life.map(|_| answer).map_err(killed)
    }
}

impl load::Cluster for Program {
    type Error = String;

    fn restore(
        &self,
        name: &str,
        request: RestoreRequest,
    ) -> BoxFuture<'static, Result<RestoreResponse, String>> {
        let answer = if request.begin.as_ref().unwrap().check_only {
            check(&self.cluster.lock(), name, &request).map(|has_data| RestoreResponse {
                deletes_data: has_data && !request.stage,
                ..RestoreResponse::default()
            })
        } else if request.staged_group_id == 0 {
            self.call(Call::Begin, |it| begin(it, name, &request))
        } else {
            self.call(Call::Switch, |it| switch(it, name, &request))
        };
        Box::pin(ready(answer))
    }

    fn load(&self, name: &str, request: LoadRequest) -> BoxFuture<'static, Result<(), String>> {
        let call = if request.finish {
            Call::Finish
        } else {
            Call::Load
        };
        Box::pin(ready(self.call(call, |cluster| {
            let group = cluster.group(name);
            assert_eq!(group.record.group_id, request.group_id);
            let keys = request.records.unwrap().keys.into_iter();
            group.keys.extend(keys.map(|kv| (kv.key.clone(), kv)));
            if request.finish {
                group.revision = group.record.restored_revision;
            }
            Ok(())
        })))
    }
}

impl Recorder for Program {
    fn restores(&self) -> BoxFuture<'_, Result<Option<RestoreLog>, String>> {
        let log = self
            .has_records
            .then(|| self.cluster.lock().restores.clone());
        Box::pin(ready(Ok(log)))
    }

    fn record(&self, log: RestoreLog) -> BoxFuture<'_, Result<bool, String>> {
        let call = log.unfinished().next().map_or(Call::End, |_| Call::Record);
        Box::pin(ready(self.call(call, |cluster| {
            assert_eq!(log.version, cluster.restores.version);
            cluster.restores = log;
            cluster.restores.version += 1;
            Ok(true)
        })))
    }

    fn drop_keyspace(&self, name: String) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(ready(self.call(Call::Drop, |cluster| {
            cluster.groups.remove(&name);
            Ok(())
        })))
    }

    fn create_keyspace(
        &self,
        name: String,
        settings: KeyspaceSettings,
    ) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(ready(self.call(Call::Drop, |cluster| {
            cluster.create(&name).record.settings = Some(settings);
            Ok(())
        })))
    }

    fn import(&self, additions: Vec<Addition>) -> BoxFuture<'_, Result<(), String>> {
        let import = |addition| self.call(Call::Import, |cluster| add(cluster, addition));
        Box::pin(ready(additions.into_iter().try_for_each(import)))
    }
}

fn add(cluster: &mut Cluster, addition: Addition) -> Result<(), String> {
    match addition {
        Addition::Revision { .. } => cluster.accounts.revision += 1,
        Addition::Role { role } => cluster.add_role(&role),
        Addition::User { user, .. } => drop(cluster.change_user(&user)),
        Addition::Grant { user, role } => cluster.change_user(&user).roles.push(role),
        other => return Err(format!("no user of the model has that: {other}")),
    }
    Ok(())
}

/// Refuses the restore requests that a real node would refuse. Returns whether the keyspace has data.
fn check(cluster: &Cluster, name: &str, request: &RestoreRequest) -> Result<bool, String> {
    let present = cluster.groups.get(name);
    let seen = PlannedKeyspace {
        group_id: present.map_or(0, |it| it.record.group_id),
        settings: present.and_then(|it| it.record.settings.clone()),
    };
    if request.planned.as_ref().is_some_and(|it| *it != seen) {
        return Err(format!("{name} has changed since the plan"));
    }
    let has_data = present.is_some_and(|it| it.revision > 1);
    if has_data && !request.begin.as_ref().unwrap().replace {
        return Err(format!("{name} has data"));
    }
    Ok(has_data)
}

fn staging_name(cluster: &Cluster, name: &str) -> String {
    format!("{name}-restoring-{}", cluster.groups[name].record.group_id)
}

fn begin(
    cluster: &mut Cluster,
    name: &str,
    request: &RestoreRequest,
) -> Result<RestoreResponse, String> {
    let is_staged = check(cluster, name, request)?;
    let begin = request.begin.clone().unwrap();
    let replaced = cluster.groups.get(name).map_or(0, |it| it.revision);
    let name = if is_staged {
        staging_name(cluster, name)
    } else {
        name.to_owned()
    };
    let record = &mut cluster.create(&name).record;
    record.restored_revision = begin
        .backup_revision
        .max(request.revision_seen)
        .max(replaced)
        + 100;
    record.restored_from.clone_from(&request.origin);
    (record.settings, record.is_staged) = (begin.settings, is_staged);
    Ok(begun(cluster, &name))
}

fn switch(
    cluster: &mut Cluster,
    name: &str,
    request: &RestoreRequest,
) -> Result<RestoreResponse, String> {
    check(cluster, name, request)?;
    let mut staged = cluster.groups.remove(&staging_name(cluster, name)).unwrap();
    (staged.record.name, staged.record.is_staged) = (name.to_owned(), false);
    let mut replaced = cluster.groups.insert(name.to_owned(), staged).unwrap();
    if request.keep_replaced {
        let record = &mut replaced.record;
        record.name = record.name_when_kept();
        (record.kept_from, record.kept_until_ms) = (name.to_owned(), u64::MAX);
        cluster.groups.insert(record.name.clone(), replaced);
    }
    Ok(begun(cluster, name))
}

fn begun(cluster: &Cluster, name: &str) -> RestoreResponse {
    let record = &cluster.groups[name].record;
    RestoreResponse {
        begun: Some(BeginRestoreResponse {
            group_id: record.group_id,
            revision: record.restored_revision,
            load_bytes_max: 50,
        }),
        staging_keyspace: if record.is_staged {
            name.to_owned()
        } else {
            String::new()
        },
        ..RestoreResponse::default()
    }
}

//! The cluster into which `holdfastctl` restores: reads the state that a restore plan needs, and makes the changes.

use std::{io, time::Duration};

use futures_util::{StreamExt, TryStreamExt, future::BoxFuture, stream};
use holdfast_backup::{Source, time};
use holdfast_client::{
    Client, Error, ErrorKind,
    proto::v1::{
        ArchiveIdResponse, Keyspace, KeyspaceSettings, LoadRequest, MemberRole, RestoreLog,
        RestoreRequest, RestoreResponse,
    },
};
use holdfast_restore::{
    Addition, Live, LiveKeyspace,
    limits::REQUEST_TIME_MAX,
    load::{self, Cluster},
    operation::Recorder,
};

use super::accounts;
use crate::{
    args::Global,
    exit::{Code, Failure},
};

/// The timeout for requests whose answer a restore plan can do without. A restore must also work while nodes hang.
const FACT_TIMEOUT: Duration = Duration::from_secs(5);
/// The most keyspaces that are asked for their revisions at the same time.
const PROBES_RUNNING_MAX: usize = 16;

pub struct Remote {
    pub client: Client,
    facts: ArchiveIdResponse,
}

impl Cluster for Remote {
    type Error = Error;

    fn restore(
        &self,
        keyspace: &str,
        request: RestoreRequest,
    ) -> BoxFuture<'static, Result<RestoreResponse, Error>> {
        let client = self.client.keyspace(keyspace);
        Box::pin(async move { send(&client?, request).await })
    }

    fn load(&self, keyspace: &str, request: LoadRequest) -> BoxFuture<'static, Result<(), Error>> {
        let client = self.client.keyspace(keyspace);
        Box::pin(async move { client?.admin().load(request).await })
    }
}

impl Recorder for Remote {
    fn restores(&self) -> BoxFuture<'_, Result<Option<RestoreLog>, Error>> {
        Box::pin(async move {
            match self.client.admin().restores().await {
                Err(error) if matches!(error.kind(), ErrorKind::Unsupported(_)) => Ok(None),
                log => log.map(Some),
            }
        })
    }

    fn record(&self, log: RestoreLog) -> BoxFuture<'_, Result<bool, Error>> {
        Box::pin(self.client.admin().record_restores(log))
    }

    fn drop_keyspace(&self, name: String) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            let dropped = self.client.admin().drop_keeping_rights(&name, &name).await;
            dropped.map(drop)
        })
    }

    fn create_keyspace(
        &self,
        name: String,
        settings: KeyspaceSettings,
    ) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move {
            self.client
                .admin()
                .create_keyspace(&name, settings)
                .await
                .map(drop)
        })
    }

    fn import(&self, additions: Vec<Addition>) -> BoxFuture<'_, Result<(), Error>> {
        Box::pin(async move { accounts::add(&self.client, &additions).await })
    }
}

impl Remote {
    pub async fn connect(global: &Global) -> Result<Self, Failure> {
        Self::of(&global.client().connect().await?).await
    }

    pub async fn of(client: &Client) -> Result<Self, Failure> {
        let mut facts = match client.admin().restore_facts().await {
            Err(error) if matches!(error.kind(), ErrorKind::Unsupported(_)) => Default::default(),
            facts => facts?,
        };
        if facts.keyspace.is_empty() {
            facts.keyspace = client.keyspace_name().await?;
        }
        Ok(Self {
            client: client.with_timeout(REQUEST_TIME_MAX),
            facts,
        })
    }

    /// Returns the keyspace that `put` and `get` would use with the same flags.
    pub fn selected(&self) -> &str {
        &self.facts.keyspace
    }

    /// Reads the state of the cluster, with the revision of each keyspace that `is_involved`.
    pub async fn live(&self, is_involved: impl Fn(&str) -> bool) -> Result<Live, Failure> {
        let hasty = &Self {
            client: self.client.with_timeout(FACT_TIMEOUT),
            facts: self.facts.clone(),
        };
        let keyspace = async |record: Keyspace| {
            let revision = match is_involved(&record.name) && record.is_backed_up() {
                true => hasty.revision(&record.name).await.ok(),
                false => None,
            };
            (
                record.name.clone(),
                LiveKeyspace {
                    record,
                    revision,
                    history: None,
                },
            )
        };
        let keyspaces = stream::iter(self.client.admin().keyspaces().await?).map(keyspace);
        let nodes = self.client.admin().nodes().await?;
        let voters = nodes.iter().filter(|it| it.role() != MemberRole::Reader);
        let mut live = Live {
            now_ms: time::now_ms(),
            cluster: Some(self.facts.id.clone()).filter(|it| !it.is_empty()),
            keyspaces: keyspaces.buffered(PROBES_RUNNING_MAX).collect().await,
            accounts: accounts::of_cluster(&self.client).await?,
            voters: Some(voters.count()),
            zones: nodes.into_iter().map(|it| it.zone).collect(),
            lacks_rights: !self.facts.can_grant_rights,
            has_always_been_open: self.facts.has_always_been_open,
            can_keep_replaced: self.facts.can_keep_replaced,
        };
        self.add_histories(&mut live).await;
        Ok(live)
    }

    async fn revision(&self, keyspace: &str) -> Result<i64, Error> {
        if let Some(revision) = load::revision(self, keyspace).await? {
            return Ok(revision);
        }
        let read = self
            .client
            .keyspace(keyspace)?
            .get("\0")
            .count_only()
            .await?;
        Ok(read.header.map_or(0, |header| header.revision))
    }

    /// Adds the backup history that the leader of each keyspace reports.
    pub async fn add_histories(&self, live: &mut Live) {
        let activity = self
            .client
            .with_timeout(FACT_TIMEOUT)
            .admin()
            .activity()
            .await;
        for reported in activity.unwrap_or_default().keyspaces {
            if let Some(keyspace) = live.keyspaces.get_mut(&reported.name) {
                let backup = reported.state.and_then(|it| it.backup);
                keyspace.history = backup.map(|it| it.history).filter(|it| !it.is_empty());
            }
        }
    }

    /// Returns a source that takes a snapshot of a read-only keyspace whenever it is read.
    pub fn snapshot(&self, keyspace: &str) -> Source {
        let (client, name) = (self.client.clone(), keyspace.to_owned());
        Source::streamed(move || {
            let client = client.keyspace(&name);
            let chunks =
                stream::once(async move { client?.admin().snapshot().await }).map_ok(|snapshot| {
                    stream::try_unfold(snapshot, |mut snapshot| async move {
                        Ok::<_, Error>(snapshot.message().await?.map(|chunk| (chunk, snapshot)))
                    })
                });
            chunks
                .try_flatten()
                .map_err(|error| io::Error::other(error).into())
        })
    }
}

/// Sends the restore request. For an older node, falls back to `BeginRestore`, which loads without a staging keyspace.
async fn send(client: &Client, request: RestoreRequest) -> Result<RestoreResponse, Error> {
    let begin = request.begin.clone().unwrap_or_default();
    let is_switch = request.staged_group_id != 0;
    match client.admin().restore(request).await {
        Err(error) if !is_switch && matches!(error.kind(), ErrorKind::Unsupported(_)) => {
            Ok(RestoreResponse {
                deletes_data: begin.replace,
                begun: Some(client.admin().begin_restore(begin).await?),
                ..RestoreResponse::default()
            })
        }
        answer => answer,
    }
}

/// Adds recovery instructions to an error if the keyspace has lost its quorum.
pub async fn explain(client: &Client, name: &str, error: Error) -> Failure {
    if !error.is_retryable() {
        return error.into();
    }
    let (Ok((keyspace, _)), Ok(list)) = tokio::join!(
        client.admin().describe_keyspace(name),
        client.admin().node_list()
    ) else {
        return error.into();
    };
    let down = list.members.into_iter().filter(|it| !it.is_up);
    let down = down.filter_map(|it| it.member);
    let down: Vec<_> = down.filter(|it| keyspace.voters.contains(&it.id)).collect();
    if 2 * down.len() < keyspace.voters.len() {
        return error.into();
    }
    let names: Vec<&str> = down.iter().map(|it| it.name.as_str()).collect();
    Failure::Stopped(Code::Unreachable, without_quorum(name, &names))
}

/// Returns the instructions for a keyspace without a quorum. The restore cannot replace it automatically, because its
/// old Raft group could still serve behind a partition. Only an operator can confirm that its nodes are gone.
fn without_quorum(name: &str, down: &[&str]) -> String {
    let remove = |node| format!("\n  holdfastctl node remove {node} --force");
    format!(
        "keyspace {name:?} has no quorum, because these of its voters are down: {}. Nothing was changed. Start them \
         if they still have their data. If they are lost permanently, drop the keyspace, and remove them. \
         The drop exits with 7, because they cannot confirm it:\n  \
         holdfastctl keyspace drop {name} --confirm {name} --force --keep-rights{}\n\
         Then run this restore again, with --default-settings and --lift-zones if a zone of the keyspace is gone. To keep the writes \
         that are newer than the backup, use `holdfast recover` instead",
        down.join(", "),
        down.iter().map(remove).collect::<String>()
    )
}

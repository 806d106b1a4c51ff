//! Sends the request that begins a restore, with a fallback for older nodes. Explains what to do if the keyspace has
//! lost its quorum.

use holdfast_client::{
    Client, Error, ErrorKind,
    proto::v1::{RestoreRequest, RestoreResponse},
};

use crate::exit::{Code, Failure};

/// Sends the restore request. For an older node, falls back to `BeginRestore`, which loads without a staging keyspace.
pub async fn send(client: &Client, request: RestoreRequest) -> Result<RestoreResponse, Error> {
    let begin = request.begin.clone().unwrap_or_default();
    let is_switch = request.staged_group_id != 0;
    match client.restore(request).await {
        Err(error) if !is_switch && matches!(error.kind(), ErrorKind::Unsupported(_)) => {
            Ok(RestoreResponse {
                deletes_data: begin.replace,
                begun: Some(client.begin_restore(begin).await?),
                staging_keyspace: String::new(),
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
    let (Ok((keyspace, _)), Ok(list)) =
        tokio::join!(client.describe_keyspace(name), client.node_list())
    else {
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
         if they still have their data. If they are lost permanently, drop the keyspace:\n  \
         holdfastctl keyspace drop {name} --confirm {name} --force{}\n\
         Then run this restore again, with --default-settings if a zone of the keyspace is gone. To keep the writes \
         that are newer than the backup, use `holdfast recover` instead",
        down.join(", "),
        down.iter().map(remove).collect::<String>()
    )
}

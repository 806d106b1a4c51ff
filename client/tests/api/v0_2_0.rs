//! The public API of release 0.2.0: that of 32f224f2, and the additions below.

use holdfast_client::{
    Client, Event, KeyValue, ListWatch, ListWatchMessage, Result, Right, RightKind,
    proto::{
        Rpc, command,
        etcdserverpb::TxnRequest,
        peer,
        v1::{RestoreLog, SetSwitchRequest, Switch},
    },
    relay::Relay,
};

use super::release_32f224f2;

pub async fn program() -> Result<Client> {
    let client = release_32f224f2::program().await?;
    // A task accepts only futures that are `Send`.
    tokio::spawn(patterns(client.clone()));
    administration(&client).await?;
    Ok(client)
}

async fn patterns(client: Client) -> Result<()> {
    let change = |_: Option<&KeyValue>| Some(String::new());
    let _: Option<String> = client.update("key", change).await?;
    let mut watch: ListWatch = client.list_then_watch("prefix");
    match watch.message().await? {
        ListWatchMessage::Listed { kvs, revision } => {
            let _: (Vec<KeyValue>, i64) = (kvs, revision);
        }
        ListWatchMessage::Changed { events } => {
            let _: Vec<Event> = events;
        }
    }
    Ok(())
}

async fn administration(client: &Client) -> Result<()> {
    let _: RightKind = Right::default().kind();
    let _: Vec<Right> = client.role_rights("role").await?;
    client.role_grant_right("role", Right::default()).await?;
    client.role_revoke_right("role", Right::default()).await?;
    client.auth_raise_revision(1_u64).await?;

    let log: RestoreLog = client.restores().await?;
    let _: bool = client.record_restores(log).await?;
    let _: u64 = client.replay(1_i64, vec![TxnRequest::default()]).await?;
    let _: String = client.set_aside(1_i64).await?;

    client.set_switch(SetSwitchRequest::default()).await?;
    let _: Vec<Switch> = client.switches("endpoint").await?;
    client.record_roll("node", "text").await
}

/// These items are hidden from the documentation, but they are public.
fn hidden(_: Rpc, _: command::Command, _: peer::PlacedRequest) -> Result<Relay> {
    Client::builder().relay()
}

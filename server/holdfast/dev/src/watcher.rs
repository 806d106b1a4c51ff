//! Follows one node's `holdfast.v1.Admin/WatchGroups`.

use std::{io::Write, sync::Once, time::Duration};

use holdfast_proto::etcdserverpb::{AuthenticateRequest, auth_client::AuthClient};
use holdfast_proto::metadata::TOKEN;
use holdfast_proto::v1::admin_client::AdminClient;
use holdfast_proto::v1::{GroupsResponse, WatchGroupsRequest};
use holdfast_tls::{Credentials, Dialer};
use tokio::sync::mpsc;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response, Status, Streaming};

use super::{layout::NodePlan, view::Observation};

/// Time between attempts to reach a node that does not answer. Short, because it is also how late
/// the start of a node is noticed.
const RETRY: Duration = Duration::from_millis(25);
/// Time between attempts to sign in.
const SIGN_IN_PAUSE: Duration = Duration::from_secs(5);
/// A node that has not answered a ping for this long is taken for silent.
const PING_TIMEOUT: Duration = Duration::from_secs(1);

/// Time from the end of a stream until the node counts as silent. Most streams end because their
/// process does, which is then reported by itself and says more.
const SETTLE: Duration = Duration::from_millis(200);

/// A channel to a node of this machine, connected on first use and again after it broke.
pub fn channel(node: &NodePlan) -> anyhow::Result<Channel> {
    let credentials = node.client_tls().map(Credentials::load).transpose()?;
    let endpoint = Endpoint::from_shared(node.client_url())?
        .connect_timeout(Duration::from_millis(500))
        .http2_keep_alive_interval(PING_TIMEOUT)
        .keep_alive_timeout(PING_TIMEOUT)
        .keep_alive_while_idle(true)
        .tcp_nodelay(true);
    let dialer = credentials.map_or(Dialer::Plain, Dialer::ToHost);
    Ok(dialer.channel(&endpoint))
}

/// Opens the stream. If the cluster asks for a user, it signs in as the one in `HOLDFAST_USER`.
async fn open(channel: &Channel) -> Result<Response<Streaming<GroupsResponse>>, Status> {
    let (mut client, mut request) = (
        AdminClient::new(channel.clone()),
        Request::new(WatchGroupsRequest {}),
    );
    match client.watch_groups(WatchGroupsRequest {}).await {
        Err(refusal) if refusal.message().ends_with("user name is empty") => {}
        opened => return opened,
    }
    let user = std::env::var("HOLDFAST_USER").unwrap_or_default();
    let (name, password) = user.split_once(':').unwrap_or_default();
    let (name, password) = (name.to_owned(), password.to_owned());
    let signed_in = AuthClient::new(channel.clone())
        .authenticate(AuthenticateRequest { name, password })
        .await;
    let signed_in = match signed_in {
        Err(status) if status.code() == tonic::Code::Unavailable => return Err(status),
        signed_in => signed_in,
    };
    let Ok(token) = signed_in.map(|answer| answer.into_inner().token) else {
        static TOLD: Once = Once::new();
        let tip =
            "authentication is on; to see the cluster here, start with HOLDFAST_USER=NAME:PASSWORD";
        TOLD.call_once(|| drop(writeln!(std::io::stderr(), "holdfast: {tip}")));
        // Each attempt costs the node a password check.
        tokio::time::sleep(SIGN_IN_PAUSE).await;
        return Err(Status::unauthenticated(tip));
    };
    if let Ok(token) = token.parse() {
        request.metadata_mut().insert(TOKEN, token);
    }
    client.watch_groups(request).await
}

/// Reports what a node says of its groups, and when it stops saying it. Ends only with the receiver
/// or when it is aborted.
pub async fn follow<T>(
    node: u64,
    channel: Channel,
    tell: mpsc::Sender<T>,
    event: impl Fn(Observation) -> T + Send + 'static,
) {
    loop {
        if let Ok(response) = open(&channel).await {
            let mut reports = response.into_inner();
            while let Ok(Some(report)) = reports.message().await {
                if tell
                    .send(event(Observation::Report(node, report)))
                    .await
                    .is_err()
                {
                    return;
                }
            }
            tokio::time::sleep(SETTLE).await;
            if tell.send(event(Observation::Silent(node))).await.is_err() {
                return;
            }
        }
        tokio::select! {
            () = tokio::time::sleep(RETRY) => {}
            () = tell.closed() => return,
        }
    }
}

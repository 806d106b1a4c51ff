//! The lists of members. They give the proxy's address for every node, because many clients replace their endpoints with
//! the listed ones, and would bypass the proxy.

use holdfast_proto::{
    Rpc,
    etcdserverpb::{Member, MemberListRequest, MemberListResponse},
    v1::{NodesRequest, NodesResponse},
};
use tonic::{Code, Status};

use crate::{
    call::{Call, Reply, authority, reply},
    settings::Address,
};

pub(crate) async fn list(mut call: Call) -> Reply {
    let request: MemberListRequest = call.message().await?;
    let urls = vec![own_url(&call)?];
    let mut list = match call.ask(Rpc::ClusterMemberList, &request).await {
        // A node's JSON gateway lists addresses to any caller, because Patroni 4.0.6 lists the members before it signs
        // in.
        Err(status) if call.is_json && lacks_user(&status) => MemberListResponse {
            header: None,
            members: vec![Member {
                client_ur_ls: urls.clone(),
                ..Member::default()
            }],
        },
        list => list?,
    };
    // An arbiter has no client URL.
    for member in list
        .members
        .iter_mut()
        .filter(|it| !it.client_ur_ls.is_empty())
    {
        member.client_ur_ls.clone_from(&urls);
    }
    reply(&list)
}

pub(crate) async fn nodes(mut call: Call) -> Reply {
    let request: NodesRequest = call.message().await?;
    let mut list: NodesResponse = call.ask(Rpc::AdminNodes, &request).await?;
    for node in &mut list.nodes {
        node.client_url = own_url(&call)?;
    }
    reply(&list)
}

fn lacks_user(status: &Status) -> bool {
    status.code() == Code::Unauthenticated || status.message() == "etcdserver: user name is empty"
}

/// Returns the proxy's URL with the host name that the caller used. That name may select a keyspace, or may have to
/// match a certificate.
fn own_url(call: &Call) -> Result<String, Status> {
    let address = match &call.context.address {
        Address::Tcp(address) => address,
        Address::Unix(path) => return Ok(format!("unix://{}", path.display())),
    };
    let (scheme, usual_port) = if call.context.has_tls {
        ("https", 443)
    } else {
        ("http", 80)
    };
    match authority(&call.head) {
        Some(used) => {
            // etcd's Go client needs the port, even if it is the usual one.
            let port = used.port_u16().unwrap_or(usual_port);
            Ok(format!("{scheme}://{}:{port}", used.host()))
        }
        None if address.ip().is_unspecified() => Err(Status::invalid_argument(
            "holdfast: the proxy listens on all addresses, so it needs the header Host to list its own",
        )),
        None => Ok(format!("{scheme}://{address}")),
    }
}

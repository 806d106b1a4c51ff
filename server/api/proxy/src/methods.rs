//! Handles each gRPC method as `holdfast-rpcs` declares, so that calls survive the loss of a node. A call of an unknown
//! method is sent again only if it certainly had no effect.

use futures_util::FutureExt;
use holdfast_client::relay::ending_in_status;
use holdfast_proto::metadata::{CLIENT_ID, REASON};
use holdfast_rpcs::{Handler, Proxy, Rpc, declared};
use http::Response;
use tonic::{Code, Status, body::Body, metadata::MetadataValue};

use crate::{
    call::{Call, Reply, repeated},
    keep_alive, locks, members, watch,
};

const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

pub(crate) async fn answer(call: Call) -> Response<Body> {
    if call.context.is_own(&call.head) {
        let why = "holdfast: this node is the proxy itself; remove its address from --endpoints";
        return Status::unavailable(why).into_http();
    }
    let has_retry_id = call.head.headers.contains_key(CLIENT_ID);
    let context = call.context.clone();
    let counted = context.metrics.begin(call.head.uri.path());
    let reply = route(call).await;
    counted.end(reply.as_ref().err().map_or(Code::Ok, Status::code));
    match reply {
        Ok(response) => response,
        Err(status) if has_retry_id => status.into_http(),
        Err(status) => as_without_retry_id(status).into_http(),
    }
}

fn treatment(path: &str) -> Proxy {
    match Rpc::from_path(path) {
        Some(rpc) => declared(rpc).proxy,
        None => Proxy::Unary,
    }
}

/// Passes a call to its handler. Futures of rare methods are boxed, so that they do not enlarge every call's future.
async fn route(mut call: Call) -> Reply {
    call.select_keyspace().await?;
    match treatment(call.head.uri.path()) {
        Proxy::Unary => unary(call).await,
        Proxy::Download => download(call).boxed().await,
        Proxy::Own(Handler::Watch) => watch::serve(call),
        Proxy::Own(Handler::KeepAlive) => keep_alive::serve(call),
        Proxy::Own(Handler::Lock) => locks::lock(call).boxed().await,
        Proxy::Own(Handler::Unlock) => locks::unlock(call).boxed().await,
        Proxy::Own(Handler::Campaign) => locks::campaign(call).boxed().await,
        Proxy::Own(Handler::Proclaim) => locks::proclaim(call).boxed().await,
        Proxy::Own(Handler::Observe) => locks::observe(call).boxed().await,
        Proxy::Own(Handler::MemberList) => members::list(call).boxed().await,
        Proxy::Own(Handler::Nodes) => members::nodes(call).boxed().await,
        Proxy::Own(Handler::Reflection) => Err(Status::unimplemented(
            "holdfast: the proxy does not serve reflection; ask a node",
        )),
    }
}

async fn unary(mut call: Call) -> Reply {
    let body = call.read().await?;
    call.send(call.head.uri.clone(), body).await
}

/// Passes on a stream that cannot continue on another node. The proxy fails over only until the response begins.
async fn download(mut call: Call) -> Reply {
    let body = call.read().await?;
    let mut lasting = call.lasting();
    let response = lasting.open(repeated(&body)).await?;
    Ok(response.map(ending_in_status))
}

/// Restores etcd's exact message for an exceeded quota. A node appends the cause if the write has a retry id.
fn as_without_retry_id(status: Status) -> Status {
    let cause = status.message().strip_prefix(NO_SPACE);
    let Some(cause) = cause.and_then(|rest| rest.strip_prefix(": ")) else {
        return status;
    };
    let mut metadata = status.metadata().clone();
    metadata.insert_bin(REASON, MetadataValue::from_bytes(cause.as_bytes()));
    Status::with_metadata(status.code(), NO_SPACE, metadata)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use holdfast_client::relay::Class;
    use holdfast_proto::etcdserverpb::{PutRequest, RequestOp, TxnRequest, request_op::Request};

    use super::*;
    use crate::call::{class, frame};

    #[test]
    fn an_unknown_method_is_sent_once_unless_it_is_reflection() {
        assert_eq!(class("/etcdserverpb.KV/Later", &Bytes::new()), Class::Once);
        let older = "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo";
        assert_eq!(treatment(older), Proxy::Own(Handler::Reflection));
    }

    #[test]
    fn a_transaction_counts_as_a_write_unless_it_is_seen_to_only_read() {
        const TXN: &str = "/etcdserverpb.KV/Txn";
        let request = Some(Request::RequestPut(PutRequest::default()));
        let writing = TxnRequest {
            failure: vec![RequestOp { request }],
            ..Default::default()
        };
        assert_eq!(class(TXN, &frame(&TxnRequest::default())), Class::Read);
        assert_eq!(class(TXN, &frame(&writing)), Class::Write);
        for opaque in [&[1, 0, 0, 0, 0][..], &[0], &[], &[0, 0, 0, 0, 1, 255]] {
            assert_eq!(class(TXN, &Bytes::from_static(opaque)), Class::Write);
        }
        assert_eq!(
            class("/etcdserverpb.Auth/UserAdd", &Bytes::new()),
            Class::Once
        );
    }

    #[test]
    fn an_exceeded_quota_has_the_text_of_etcd() {
        let status = as_without_retry_id(Status::resource_exhausted(format!("{NO_SPACE}: full")));
        assert_eq!(status.message(), NO_SPACE);
        let reason = status.metadata().get_bin(REASON).unwrap();
        assert_eq!(reason.to_bytes().unwrap(), "full");
    }
}

//! The public API of release a6b908e, except the item type of `Client::endpoints` (see `docs/upgrade.md`).

use std::{fmt::Debug, time::Duration};

use holdfast_client::{
    Binding, BoxFuture, Bytes, CLIENT_ID, Client, ClientBuilder, Compact, Compare, CompareResult,
    CompareTo, DEFAULT_ENDPOINT, DEFAULT_KEYSPACE, DEFAULT_TIMEOUT, Delete, Effect, Error,
    ErrorKind, Get, KEYSPACE, Op, Put, REQUEST_SEQ, RETRY, Result, ServerKind, SortOrder,
    SortTarget, Txn, Unbound, prefix_end,
    proto::{etcdserverpb as pb, mvccpb::KeyValue, v1},
};
use tonic::Code;

pub const TIME: Duration = DEFAULT_TIMEOUT;
const METADATA: [&str; 4] = [CLIENT_ID, KEYSPACE, REQUEST_SEQ, RETRY];

pub fn is_shareable<T: Clone + Debug + Send + Sync + Unpin + 'static>() {}
pub fn is_plain<T: Copy + Debug + Eq>() {}

fn traits() {
    is_shareable::<(Client, ClientBuilder, Error, ErrorKind, Unbound, Compact)>();
    is_shareable::<(Get, Put, Delete, Txn, Op, Compare, CompareTo<i64>)>();
    is_shareable::<(Get<Client>, Put<Client>, Delete<Client>, Txn<Client>)>();
    is_plain::<(Effect, ServerKind, SortOrder, SortTarget, CompareResult)>();
    let _: (ClientBuilder, Txn, Unbound) = Default::default();
    // `spawn` compiles only if the client's futures are `Send`.
    tokio::spawn(program());
}

pub async fn program() -> Result<Client, Error> {
    let builder: ClientBuilder = Client::builder()
        .endpoints([DEFAULT_ENDPOINT])
        .prefer_zone("a")
        .prefer_zone(String::new())
        .keyspace(DEFAULT_KEYSPACE)
        .timeout(TIME)
        .connect_timeout(TIME)
        .discover(true)
        .refresh_interval(TIME)
        .connections_per_endpoint(1_usize)
        .keepalive(TIME, TIME)
        .hedge_after(TIME)
        .max_attempts(1_u32)
        .retry_unprotected_writes(true)
        .retry_ids(true);
    let _: Client = builder.clone().connect_lazy()?;
    let _: Client = Client::connect(vec![String::new()]).await?;
    let client: Client = builder.connect().await?.keyspace("k")?.with_timeout(TIME);
    let _ = [
        client.server_kind(),
        ServerKind::Unknown,
        ServerKind::Holdfast,
        ServerKind::Etcd,
    ];
    let _: Vec<_> = client.endpoints();
    let _: Vec<pb::Member> = client.members().await?;
    let _: Vec<v1::Node> = client.nodes().await?;
    let _: pb::StatusResponse = client.status("e").await?;
    let _: pb::HashKvResponse = client.hash_kv("e", 0_i64).await?;
    let _: v1::GroupsResponse = client.groups("e").await?;
    let _: u64 = client.transfer_leader(0_u64).await?;

    let _: pb::RangeResponse = client.range("a", "b").timeout(TIME).await?;
    let _: Option<KeyValue> = client.get(vec![0_u8]).first().await?;
    let _: pb::PutResponse = client.put("k", String::new()).timeout(TIME).await?;
    let _: pb::DeleteRangeResponse = client.delete("k").timeout(TIME).await?;
    let _: pb::TxnResponse = client.txn().timeout(TIME).await?;
    let _: pb::CompactionResponse = client.compact(1_i64).physical().timeout(TIME).await?;
    let future: BoxFuture<Result<pb::RangeResponse>> = client.get("k").into_future();
    future.await?;
    options::<Unbound>(Get::new("k"), Put::new("k", "v"), Delete::new("k"));
    options::<Client>(
        Get::new("k").on(&client),
        Put::new("k", "v").on(&client),
        Delete::new("k").on(&client),
    );
    transaction(Txn::new().on(&client));
    Ok(client)
}

fn options<C: Binding>(get: Get<C>, put: Put<C>, delete: Delete<C>) {
    let end: Bytes = prefix_end(b"k");
    let _: pb::RangeRequest = get
        .prefix()
        .from_key()
        .range_end(end)
        .limit(1_i64)
        .revision(1_i64)
        .sort(SortTarget::Key, SortOrder::Ascend)
        .keys_only()
        .count_only()
        .serializable()
        .min_mod_revision(1_i64)
        .max_mod_revision(1_i64)
        .min_create_revision(1_i64)
        .max_create_revision(1_i64)
        .into_request();
    let _: pb::PutRequest = put
        .lease(1_i64)
        .prev_kv()
        .ignore_value()
        .ignore_lease()
        .into_request();
    let _: pb::DeleteRangeRequest = delete
        .prefix()
        .from_key()
        .range_end("z")
        .prev_kv()
        .into_request();
}

fn transaction<C: Binding>(txn: Txn<C>) {
    let value: CompareTo<Bytes> = Compare::value("k");
    let compares: [Compare; 6] = [
        value.equal("v").prefix(),
        Compare::version("k").not_equal(1_i64).range_end("z"),
        Compare::create_revision("k").greater(1_i64),
        Compare::mod_revision("k").less(1_i64),
        Compare::lease("k").is(CompareResult::Equal, 1_i64),
        pb::Compare::default().into(),
    ];
    let ops: [Op; 4] = [
        Get::new("k").into(),
        Delete::new("k").into(),
        Txn::from(pb::TxnRequest::default()).into(),
        pb::RequestOp::default().into(),
    ];
    let _ = compares[0] == compares[1] && ops[0] == ops[1];
    let _: pb::Compare = compares[0].clone().into_request();
    let _: pb::RequestOp = ops[0].clone().into_request();
    let _: pb::TxnRequest = txn
        .when(compares)
        .and_then(ops)
        .or_else([Put::new("k", "v")])
        .into_request();
}

fn errors(error: &Error, code: Code) {
    use ErrorKind::*;
    let _: [&dyn std::error::Error; 2] = [error, error.kind()];
    let _: (Option<Code>, Option<&str>, u32) = (error.code(), error.endpoint(), error.attempts());
    let _: bool = match error.effect() {
        Effect::None => error.is_retryable(),
        Effect::Unknown => error.is_unavailable(),
    };
    let _: &[fn(String) -> ErrorKind] = &[
        InvalidKeyspace,
        KeyspaceNotFound,
        Overloaded,
        Interrupted,
        Unreachable,
        Disconnected,
        RetryForgotten,
        Unsupported,
        Denied,
        Corrupt,
    ];
    let _ = [
        error.kind().clone(),
        EmptyKey,
        KeyNotFound,
        ValueProvided,
        LeaseProvided,
        LeaseNotFound,
        TooManyOperations,
        DuplicateKey,
        InvalidSort,
        TooLarge,
        Compacted,
        FutureRevision,
        NoSpace,
        NoLeader,
        Stopping,
        InvalidEndpoint {
            endpoint: String::new(),
            reason: String::new(),
        },
        Refused {
            code,
            message: String::new(),
        },
        Server {
            code,
            message: String::new(),
        },
        DeadlineExceeded {
            timeout: TIME,
            last: Some(Box::new(error.clone())),
        },
    ];
}

//! Tests the gateway against a mock of the gRPC entry point.

use std::time::Duration;

use futures_util::FutureExt;
use holdfast_proto::{
    FILE_DESCRIPTOR_SET,
    etcdserverpb::{RangeResponse, ResponseHeader, WatchResponse},
    framing::framed,
    mvccpb::{Event, KeyValue},
};
use holdfast_testing::fuzz;
use http_body_util::BodyExt;
use serde_json::{Value, json};
use tonic::Code;

use super::{
    requests::{Scanner, to_frame},
    *,
};

fn pool() -> DescriptorPool {
    DescriptorPool::decode(FILE_DESCRIPTOR_SET).unwrap()
}

/// Returns a body that yields these pieces and then stays open.
fn open_body(pieces: &[&'static str]) -> Body {
    let pieces = pieces.iter().map(|piece| Frame::data(Bytes::from(*piece)));
    let pieces: Vec<Result<_, Status>> = pieces.map(Ok).collect();
    Body::new(StreamBody::new(
        stream::iter(pieces).chain(stream::pending()),
    ))
}

/// Returns a gateway whose backend answers every call with `frames`, in small pieces, and then with `status`.
fn scripted(frames: Bytes, status: Status) -> Gateway {
    scripted_within(frames, status, Unsent::default())
}

fn scripted_within(frames: Bytes, status: Status, unsent: Unsent) -> Gateway {
    let grpc = move |_, _| {
        let mut trailers = HeaderMap::new();
        status.add_header(&mut trailers).unwrap();
        let data = frames.chunks(1000).map(Bytes::copy_from_slice);
        let all = data.map(Frame::data).chain([Frame::trailers(trailers)]);
        let all: Vec<Result<_, Status>> = all.map(Ok).collect();
        let mut response = Response::new(Body::new(StreamBody::new(stream::iter(all))));
        response.extensions_mut().insert(unsent.clone());
        Box::pin(std::future::ready(response)) as BoxFuture<'static, _>
    };
    Gateway::new(&pool(), bounds(1 << 20), Box::new(grpc))
}

/// Returns limits for messages of 1 MiB, with a memory budget of `budget_bytes`.
fn bounds(budget_bytes: usize) -> Bounds {
    Bounds::new(1 << 20, 128, Budget::new(budget_bytes))
}

fn transactions(body: Body, bounds: &Bounds) -> Requests {
    let descriptor = pool().get_message_by_name("etcdserverpb.TxnRequest");
    Requests::new(body, descriptor.unwrap(), bounds.clone(), None)
}

fn post(body: &'static str) -> Request<Body> {
    let body = Body::new(Full::new(Bytes::from(body)));
    Request::post("/").body(body).unwrap()
}

#[test]
fn every_method_of_etcd_has_a_route() {
    let pool = pool();
    let routes = routes::resolve(&pool);
    let services = pool.services();
    let services = services.filter(|service| !service.full_name().starts_with("holdfast."));
    let mut missing = Vec::new();
    for service in services {
        let methods = service.methods();
        let methods = methods.filter(|method| routes.values().all(|(_, known)| known != method));
        missing.extend(methods.map(|method| method.name().to_owned()));
    }
    assert_eq!(missing, ["RangeStream"], "etcd serves it only over gRPC");
}

#[tokio::test]
async fn a_large_message_is_converted_in_pieces_to_the_same_json() {
    let kv = KeyValue {
        key: "k".into(),
        value: vec![0; 3000].into(),
        mod_revision: 7,
        ..Default::default()
    };
    for (keys, more) in [(2, true), (400, true), (400, false)] {
        let response = RangeResponse {
            header: Some(ResponseHeader::default()),
            kvs: vec![kv.clone(); keys],
            more,
            count: i64::from(more),
        };
        let gateway = scripted(framed(&response).unwrap(), Status::ok(""));
        let answer = gateway.answer("kv/range", post("")).await;
        let is_whole = answer.headers().contains_key(header::CONTENT_LENGTH);
        assert_eq!(is_whole, keys == 2);
        let body = answer.into_body().collect().await.unwrap().to_bytes();
        let kv = json!({"key": "aw==", "mod_revision": "7", "value": "A".repeat(4000)});
        let mut expected = json!({"header": {}, "kvs": vec![kv; keys]});
        if more {
            expected["more"] = json!(true);
            expected["count"] = json!("1");
        }
        assert!(serde_json::from_slice::<Value>(&body).unwrap() == expected);
    }
}

#[tokio::test]
async fn a_line_is_one_chunk_or_small_pieces_of_the_same_json_if_memory_is_short() {
    let event = |bytes: usize| {
        let kv = Some(KeyValue {
            key: "k".into(),
            value: (0..bytes).map(|at| at as u8).collect(),
            lease: 7,
            ..Default::default()
        });
        let (r#type, prev_kv) = (1, kv.clone());
        Event {
            r#type,
            kv,
            prev_kv,
        }
    };
    let response = WatchResponse {
        header: Some(ResponseHeader::default()),
        events: [200_000, 10, 10, 30_001, 30_002, 10_000].map(event).into(),
        ..Default::default()
    };
    let frame = framed(&response).unwrap();
    let descriptor = pool().get_message_by_name("etcdserverpb.WatchResponse");
    let message = prost_reflect::DynamicMessage::decode(descriptor.unwrap(), frame.slice(5..));
    let options = prost_reflect::SerializeOptions::new().use_proto_field_name(true);
    let mut expected = br#"{"result":"#.to_vec();
    let serializer = &mut serde_json::Serializer::new(&mut expected);
    let written = message
        .unwrap()
        .serialize_with_options(serializer, &options);
    written.unwrap();
    expected.extend(b"}\n");

    for (bytes_max, is_short) in [(limits::UNSENT_OF_ONE_STREAM_BYTES_MAX, false), (0, true)] {
        let unsent = Unsent::new(bytes_max);
        let gateway = scripted_within(frame.repeat(2).into(), Status::ok(""), unsent.clone());
        let mut body = gateway.answer("watch", post("{}")).await.into_body();
        let mut all = Vec::new();
        while let Some(chunk) = body.frame().await {
            let chunk = chunk.unwrap().into_data().unwrap();
            assert!(unsent.in_use() >= chunk.len());
            if is_short {
                assert!(chunk.len() <= 2 * limits::JSON_SMALL_BYTES_MAX);
                assert!(body.frame().now_or_never().is_none());
            } else {
                assert_eq!(chunk.len(), expected.len());
            }
            all.extend_from_slice(&chunk);
        }
        assert!(all == expected.repeat(2) && unsent.in_use() == 0);
    }
}

#[tokio::test]
async fn an_error_has_its_text_where_old_and_new_clients_read_it() {
    let gateway = scripted(Bytes::new(), Status::not_found("gone"));
    let answer = gateway.answer("kv/put", post("{}")).await;
    assert_eq!(answer.status(), 404);
    let body = answer.into_body().collect().await.unwrap().to_bytes();
    assert_eq!(
        serde_json::from_slice::<Value>(&body).unwrap(),
        json!({"error": "gone", "code": 5, "message": "gone"})
    );
}

#[tokio::test]
async fn an_error_in_a_stream_is_its_last_line_and_an_early_one_sets_the_status() {
    let error = concat!(
        r#"{"error":{"code":14,"grpc_code":14,"http_code":503,"#,
        r#""http_status":"Service Unavailable","message":"gone"}}"#,
        "\n"
    );
    let empty_message = Bytes::from_static(&[0; 5]);
    for (frames, status, lines) in [
        (empty_message, 200, vec!["{\"result\":{}}\n", error]),
        (Bytes::new(), 503, vec![error]),
    ] {
        let gateway = scripted(frames, Status::unavailable("gone"));
        let answer = gateway.answer("watch", post("{}")).await;
        assert_eq!(answer.status(), status);
        let chunks = answer.into_body().into_data_stream().map(Result::unwrap);
        assert_eq!(chunks.collect::<Vec<_>>().await, lines);
    }
}

#[tokio::test]
async fn a_stream_of_requests_is_split_anywhere_and_each_request_is_bounded() {
    let pool = pool();
    let descriptor = pool.get_message_by_name("etcdserverpb.LeaseKeepAliveRequest");
    let requests = |pieces| {
        let mut bounds = Bounds::new(20, 128, Budget::new(0));
        bounds.arrival_max = Duration::from_millis(50);
        Requests::new(open_body(pieces), descriptor.clone().unwrap(), bounds, None)
    };
    let mut stream = requests(&[
        "\n{\"I",
        r#"D":1,"x":"\"#,
        r#""}"} {"ID":"2"}"#,
        "\r\n",
        "{",
    ]);
    for id in [1, 2] {
        let frame = stream.next().await.unwrap().unwrap();
        assert_eq!(frame, [0, 0, 0, 0, 2, 8, id][..]);
    }
    let code = |outcome: Result<Option<Bytes>, Status>| outcome.unwrap_err().code();
    assert_eq!(code(stream.next().await), Code::DeadlineExceeded);
    assert_eq!(
        code(requests(&["nope"]).next().await),
        Code::InvalidArgument
    );
    let long = &["{\"x\":\"", "0123456789012345678901234567890123456789"];
    assert_eq!(code(requests(long).next().await), Code::ResourceExhausted);
    let only = async |pieces| requests(pieces).only().await.err().unwrap().code();
    assert_eq!(only(long).await, Code::ResourceExhausted);
    assert_eq!(only(&["{"]).await, Code::DeadlineExceeded);
}

#[tokio::test]
async fn a_refusal_of_the_entry_does_not_wait_for_the_body() {
    let gateway = scripted(Bytes::new(), Status::permission_denied("no"));
    let request = Request::post("/").body(open_body(&["{"])).unwrap();
    assert_eq!(gateway.answer("kv/txn", request).await.status(), 403);
}

#[tokio::test]
async fn large_bodies_share_the_budget_whether_finished_or_not() {
    let large = format!(r#"{{"compare":[{{"key":"{}"}}]}}"#, "A".repeat(100_000));
    let (large, bounds) = (&*large.leak(), bounds(100_000));
    let only = |json| transactions(post(json).into_body(), &bounds).only();
    let assert_full = async || {
        let refusal = only(large).await.err().unwrap();
        assert_eq!(refusal.message(), "etcdserver: too many requests");
        assert!(only("{}").await.is_ok(), "a small body is free");
    };
    let mut unfinished = Box::pin(transactions(open_body(&[large]), &bounds).only());
    assert!((&mut unfinished).now_or_never().is_none());
    assert_full().await;
    drop(unfinished);

    let finished = only(large).await.unwrap();
    assert_full().await;
    drop(finished);

    let mut stream = transactions(open_body(&[large]), &bounds);
    stream.next().await.unwrap();
    assert!(stream.next().now_or_never().is_none());
    assert!(only(large).await.is_ok(), "an idle stream has no share");
}

#[tokio::test]
async fn too_many_elements_are_refused_and_text_has_none() {
    let only = |json: String| transactions(post(json.leak()).into_body(), &bounds(1 << 20)).only();
    let list = "{},".repeat(limits::JSON_ELEMENTS_DEFAULT / 2);
    assert!(only(format!(r#"{{"unknown":"{list}"}}"#)).await.is_ok());
    let refusal = only(format!(r#"{{"compare":[{list}{{}}]}}"#)).await;
    let refusal = refusal.err().unwrap();
    assert!(refusal.message().contains("elements"), "{refusal}");
}

#[test]
fn a_large_request_is_parsed_off_the_event_loop() {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime.enable_time().max_blocking_threads(1).build();
    runtime.unwrap().block_on(async {
        let (release, held) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || held.recv());
        let large = format!("{{{}}}", " ".repeat(limits::BODY_SMALL_BYTES_MAX));
        let body = post(large.leak()).into_body();
        let mut parsed = Box::pin(transactions(body, &bounds(1 << 20)).only());
        assert!((&mut parsed).now_or_never().is_none());
        drop(release);
        assert!(parsed.await.is_ok());
    });
}

#[test]
fn fuzz_json_requests() {
    let descriptor = pool().get_message_by_name("etcdserverpb.TxnRequest");
    let descriptor = std::panic::AssertUnwindSafe(descriptor.unwrap());
    let txn = br#"{"compare":[{"key":"YQ==","target":"MOD","mod_revision":"7"}],
        "success":[{"request_txn":{"failure":[{"requestPut":{"key":"YQ","lease":1}}]}}]}"#;
    fuzz::check("gateway", [txn.to_vec()], move |bytes| {
        let descriptor = &descriptor;
        let end = Scanner::default().find_end(bytes);
        let mut scanner = Scanner::default();
        let in_pieces = (0..=bytes.len()).find_map(|n| scanner.find_end(&bytes[..n]));
        assert_eq!(end, in_pieces);
        if let Ok(frame) = to_frame(descriptor, bytes) {
            let object = &bytes[..end.expect("a valid object has an end")];
            assert_eq!(to_frame(descriptor, object).unwrap(), frame);
        }
    });
}

//! Requests that a hostile page can make a browser send.

use holdfast_proto::framing::framed;
use tokio::net::TcpStream;

use crate::{
    harness::{Cluster, run},
    http::client::Http,
    protocol::requests::put_request,
};

#[test]
fn a_page_of_another_origin_writes_neither_as_json_nor_as_grpc() {
    run(async |rng| {
        let cluster =
            Cluster::start_of(rng, 1, |it| it.console.hosts = vec!["proxy.example".into()]).await;
        let (node, client) = (cluster.node(1), cluster.client(1).await);
        let is_written = async || client.delete("x").await.unwrap().deleted == 1;
        for (headers, status) in [
            (
                "Host: localhost:1\r\nOrigin: https://other.example\r\n",
                403,
            ),
            ("Host: localhost:1\r\nOrigin: null\r\n", 403),
            (
                "Host: rebound.example\r\nOrigin: http://rebound.example\r\n",
                403,
            ),
            (
                "Host: proxy.example\r\nOrigin: http://proxy.example\r\n",
                200,
            ),
            ("Host: rebound.example\r\n", 200),
        ] {
            let mut http = Http::connect(node).await;
            http.extra = headers;
            assert_eq!(
                http.post("/v3/kv/put", r#"{"key": "eA=="}"#).await.0,
                status,
                "{headers}"
            );
            assert_eq!(is_written().await, status == 200, "{headers}");
        }
        let socket = TcpStream::connect(node.config.node.client_addr)
            .await
            .unwrap();
        let (mut calls, connection) = h2::client::handshake(socket).await.unwrap();
        tokio::spawn(connection);
        let put = put_request("x", "");
        for header in ["origin", "other"] {
            let request = http::Request::post(format!("{}/etcdserverpb.KV/Put", node.client_url()));
            let request = request
                .header(header, "https://other.example")
                .body(())
                .unwrap();
            let (response, mut body) = calls.send_request(request, false).unwrap();
            body.send_data(framed(&put).unwrap(), true).unwrap();
            response.await.unwrap();
            assert_eq!(is_written().await, header != "origin");
        }
    });
}

#[test]
fn a_cluster_with_users_does_not_tell_its_name_before_the_sign_in() {
    run(async |rng| {
        let cluster = Cluster::start_of(rng, 1, |it| it.auth.bcrypt_cost = 4).await;
        let tells_name = async |headers| {
            let mut http = Http::connect(cluster.node(1)).await;
            http.extra = headers;
            let (status, names) = http.get("/console/names.json").await;
            assert_eq!(status, 200, "{names}");
            !names.contains(r#""cluster":null"#)
        };
        assert!(tells_name("").await);
        crate::users::enable(&cluster.client(1).await).await;
        assert!(!tells_name("").await);
        assert!(!tells_name("Authorization: expired\r\n").await);
    });
}

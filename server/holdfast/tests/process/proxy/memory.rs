//! The memory of a proxy whose callers do not read.

mod slow {
    use holdfast_proto::framing::framed;
    use tokio::net::TcpStream;

    use crate::{
        harness::{Cluster, run},
        protocol::requests::{RANGE, put_request, range_request, succeeds},
        proxy::Proxy,
    };

    #[test]
    #[ignore = "slow"]
    fn unread_responses_share_one_budget() {
        run(async |rng| {
            let cluster =
                Cluster::start_of(rng, 1, |config| config.limits.memory_bytes = 2 << 30).await;
            let proxy = Proxy::start(&cluster);
            for number in 0..10 {
                let put = put_request(format!("k{number}"), vec![0; 1_000_000]);
                succeeds(proxy.kv().put(put)).await;
            }
            let socket = TcpStream::connect(proxy.address).await.unwrap();
            let mut settings = h2::client::Builder::new();
            let handshake = settings.initial_window_size(0).handshake(socket);
            let (mut requests, connection) = handshake.await.unwrap();
            tokio::spawn(connection);
            let mut unread = Vec::new();
            for _ in 0..30 {
                let head = http::Request::post(format!("{}{RANGE}", proxy.url()))
                    .header("content-type", "application/grpc");
                let (answer, mut body) = requests
                    .send_request(head.body(()).unwrap(), false)
                    .unwrap();
                body.send_data(framed(&range_request("k", "l")).unwrap(), true)
                    .unwrap();
                let answer = answer.await.unwrap();
                assert_eq!(answer.headers().get("grpc-status"), None);
                unread.push(answer);
            }
            let status =
                std::fs::read_to_string(format!("/proc/{}/status", proxy.process.0.id())).unwrap();
            let mut words = status.split_whitespace().skip_while(|it| *it != "RssAnon:");
            let mib = words.nth(1).unwrap().parse::<u64>().unwrap() / 1024;
            // Alone, each response may be read 4 MiB ahead.
            assert!(mib < 100, "{mib} MiB");
            let all = succeeds(proxy.kv().range(range_request("k", "l"))).await;
            assert_eq!(all.kvs.len(), 10);
        });
    }
}

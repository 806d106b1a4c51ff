//! Tests of the proxy of a node whose process has ended.

use holdfast_testing::wait::{holds, until};

use super::*;

async fn until_refused(rig: &Rig) {
    until("a refusal", PATIENCE, async || {
        let opened = TcpStream::connect(rig.proxy.addr()).await;
        holds(opened.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused))
    })
    .await;
}

async fn until_accepted(rig: &Rig) -> TcpStream {
    until("a connection", PATIENCE, async || {
        let opened = TcpStream::connect(rig.proxy.addr()).await;
        opened.map_err(|error| error.to_string())
    })
    .await
}

#[tokio::test]
async fn the_port_of_a_dead_node_refuses_and_stays_reserved_until_its_restart() {
    let rig = Rig::new(Openers::Clients).await;
    let (mut near, mut far) = rig.pair().await;
    for _ in 0..3 {
        rig.links.set_down(2, true);
        until_refused(&rig).await;
        let taken = TcpListener::bind(rig.proxy.addr()).await.unwrap_err();
        assert_eq!(taken.kind(), io::ErrorKind::AddrInUse);
        send(&mut far, b"under way").await;
        expect(&mut near, b"under way").await;
        rig.links.set_down(2, false);
        let _open = until_accepted(&rig).await;
        within(rig.behind.accept()).await.unwrap();
    }
}

#[tokio::test]
async fn a_refusal_does_not_cross_a_cut() {
    let rig = Rig::new(Openers::Clients).await;
    rig.links.set_down(2, true);
    let from = End::Node(1);
    rig.set(Link { from, ..TO_NODE }, CUT);
    assert!(!rig.links.refuses(2, &Openers::Nodes(Owners::default())));
    for link in [TO_NODE, TO_CLIENTS] {
        until_refused(&rig).await;
        rig.set(link, CUT);
        expect_silence(&mut until_accepted(&rig).await).await;
        rig.links.heal();
    }
}

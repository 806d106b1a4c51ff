//! Checks that a keep-alive through any node sees each grant and revocation that was acknowledged before it.

use std::time::Instant;

use holdfast_proto::{
    command::command::Op,
    etcdserverpb::{LeaseGrantRequest, LeaseRevokeRequest},
    peer::LeaseQuery,
};

use crate::{
    clients::propose, cluster::deadline, determinism::TICK, faults::any, network::Network,
};

/// Grants, renews and revokes leases until `end`. They have no keys, so they make no revisions. Panics at a wrong answer.
pub async fn work_until(network: &Network, end: Instant) {
    for id in (1..).take_while(|_| Instant::now() < end) {
        check_lease(network, id).await;
        tokio::time::sleep(100 * TICK).await;
    }
}

/// Gives up at the first request that fails.
async fn check_lease(network: &Network, id: i64) -> Option<()> {
    let any_node = || Some(network.process(any(network.layout.nodes()))?.group);
    let (ttl, query) = (
        600,
        LeaseQuery {
            ids: vec![id],
            renew: true,
        },
    );
    let grant = Op::LeaseGrant(LeaseGrantRequest { id, ttl });
    let revoke = Op::LeaseRevoke(LeaseRevokeRequest { id });
    for (op, expected) in [(grant, ttl), (revoke, 0)] {
        propose(&*any_node()?, op).await.ok()?;
        let times = any_node()?.lease_times(&query, deadline()).await.ok()?;
        assert_eq!(times.times[0].granted_seconds, expected, "lease {id}");
    }
    Some(())
}

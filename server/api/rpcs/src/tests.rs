//! Checks the rules that hold between the rows and the columns of the table.

use std::collections::BTreeSet;

use super::*;

fn rows() -> impl Iterator<Item = (Rpc, Declaration)> {
    Rpc::ALL.iter().map(|rpc| (*rpc, declared(*rpc)))
}

#[test]
fn a_method_is_known_only_by_its_whole_path() {
    for rpc in Rpc::ALL {
        assert_eq!(Rpc::from_path(rpc.path()), Some(*rpc));
        assert_eq!(Rpc::from_path(&rpc.path()[1..]), None);
        assert_eq!(Rpc::from_path(&format!("{}/", rpc.path())), None);
    }
    assert_eq!(Rpc::from_path("/holdfast.peer.v1.Peer/Append"), None);
}

#[test]
fn no_two_methods_share_a_json_route() {
    let mut seen = BTreeSet::new();
    for route in rows().flat_map(|(_, row)| row.json_routes) {
        assert!(seen.insert(route), "{route}");
    }
}

#[test]
fn a_report_only_shows_the_status() {
    for (rpc, row) in rows() {
        let is_report = |route: &&str| route.starts_with("holdfast/report/");
        if row.json_routes.iter().any(is_report) {
            assert_eq!(row.audit, AuditKind::Status, "{rpc:?}");
        }
    }
}

#[test]
fn the_proxy_adds_a_retry_id_exactly_where_a_node_does() {
    for (rpc, row) in rows() {
        let by_node = matches!(row.forwarding.repeat, Repeat::WithId | Repeat::OfTxn);
        let by_proxy = matches!(row.proxy, Proxy::Unary(Resend::WithRetryId | Resend::ByTxn));
        assert_eq!(by_node, by_proxy, "{rpc:?}");
    }
}

//! `status`, `what-if` and `placement explain` report what is wrong with a cluster.

use crate::cluster::{Cluster, THREE_ZONES};

#[test]
fn a_zone_with_two_of_three_voters_holds_a_quorum() {
    let cluster = Cluster::start(&["a", "b", "b"]);
    cluster.output("holdfastctl keyspace create orders --home a");
    let ran = cluster.until_ok("holdfastctl placement explain orders");
    assert!(ran.stdout.contains("; b holds a quorum"), "{ran:?}");
    let ran = cluster.exits(6, "holdfastctl what-if --lose b --check");
    assert_eq!(ran.stdout.matches("no quorum").count(), 3, "{ran:?}");
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn a_voter_that_cannot_be_replicated_to_does_not_count() {
        let mut cluster = Cluster::start(&THREE_ZONES);
        let what_if = "holdfastctl what-if --lose node-3 --check";
        cluster.until_ok(what_if);
        cluster.hide_node(2);
        for asked in 1..=3 {
            let options = format!(
                "--endpoints {} --zone {}",
                cluster.endpoint(asked),
                THREE_ZONES[asked - 1]
            );
            let status = cluster.until(&format!("holdfastctl status --check {options}"), |ran| {
                ran.stdout.contains("replication to voter 2 does not work")
            });
            assert_eq!(status.code, 6);
            assert!(status.stdout.contains("\tnot replicating\t"), "{status:?}");
            // Retry, because a newly elected leader has not yet tried to replicate to its followers.
            let ran = cluster.until(&format!("{what_if} {options}"), |ran| ran.code == 6);
            assert!(ran.stdout.contains("no quorum"), "{ran:?}");
        }
        cluster.until_ok("holdfastctl what-if --lose node-2 --check");
    }

    #[test]
    #[ignore = "slow"]
    fn a_keyspace_over_its_quota_fails_the_check_until_it_has_space() {
        let cluster = Cluster::start(&THREE_ZONES);
        let check = "holdfastctl status --check";
        let until_full = || {
            cluster.until(check, |ran| {
                ran.code == 6 && ran.stdout.contains("bytes_max")
            })
        };
        cluster.output("holdfastctl keyspace create small --bytes-max 64KiB");
        let put = "head -c 20000 /dev/zero | holdfastctl --keyspace small put k";
        cluster.until(put, |ran| ran.stderr.contains("space exceeded"));
        until_full();
        // From here on, `status --check` must reflect each change of the quota without a further put.
        cluster.output("holdfastctl keyspace alter small --bytes-max 1MiB");
        cluster.until_ok(check);
        cluster.output("holdfastctl keyspace alter small --bytes-max 32KiB");
        until_full();
        let deleted = cluster.json("holdfastctl --keyspace small del k -o json");
        let revision = &deleted["header"]["revision"];
        cluster.output(&format!("holdfastctl --keyspace small compact {revision}"));
        cluster.until_ok(check);
    }

    #[test]
    #[ignore = "slow"]
    fn endpoints_of_two_clusters_are_reported_with_both_ids() {
        let (first, second) = (Cluster::start(&THREE_ZONES), Cluster::start(&["a"]));
        let count = "holdfastctl get '' --prefix --count-only -o json";
        let ids = [&first, &second].map(|c| c.json(count)["header"]["cluster_id"].to_string());
        let both = format!("{},{}", first.endpoint(1), second.endpoint(1));
        for (code, command) in [
            (0, "put a v"),
            (0, "put b v"),
            (6, "status --check"),
            (6, "what-if --lose 3 --check"),
            (2, "bench put"),
            (2, "bench zones"),
        ] {
            let ran = first.exits(code, &format!("holdfastctl --endpoints {both} {command}"));
            assert!(ids.iter().all(|id| ran.stderr.contains(id)), "{ran:?}");
        }
        assert_eq!(first.json(count)["count"], 2);
        assert_eq!(second.json(count)["count"], 0);
    }

    #[test]
    #[ignore = "slow"]
    fn the_check_does_not_pass_over_a_node_that_advertises_the_address_of_another() {
        let mut cluster = Cluster::start(&THREE_ZONES);
        let (own, other) = (cluster.endpoint(3), cluster.endpoint(2));
        cluster.advertise(3, &other);
        let check = format!("holdfastctl --endpoints {other} status --check");
        cluster.until_ok(&format!(
            "{check} | grep 'node 3: .*its client URL .* leads to another node'"
        ));
        cluster.until_ok(&format!(
            "holdfastctl --endpoints {other},{own} status --check | grep 'NodeFaulty: node 3: .*its client URL'"
        ));
        cluster.exits(1, &check);
    }

    #[test]
    #[ignore = "slow"]
    fn status_shows_the_warnings_of_a_node_that_answers_only_at_the_given_endpoint() {
        let mut cluster = Cluster::start(&THREE_ZONES);
        let wrong = cluster.advertise_wrongly(1);
        cluster.until_ok(&format!("holdfastctl member list | grep {wrong}"));
        cluster.until_ok("holdfastctl user add root:secret");
        cluster.until_ok("holdfastctl auth enable");
        cluster.until_ok(
            "holdfastctl --user root:secret status | grep 'node 1.*peer port has no TLS'",
        );
    }
}

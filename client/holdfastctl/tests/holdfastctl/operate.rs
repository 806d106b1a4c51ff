//! The commands that change the members, pause the autopilot and restart nodes.

use holdfast_testing::ports::free_address;
use serde_json::json;

use crate::cluster::{Cluster, THREE_ZONES};

/// Returns the name and the state of each node.
fn states(cluster: &Cluster) -> Vec<String> {
    let list = cluster.json("holdfastctl node list -o json");
    let nodes = list["nodes"].as_array().unwrap().iter();
    let state = |node: &serde_json::Value| format!("{} {}", node["name"], node["state"]);
    nodes.map(|node| state(node).replace('"', "")).collect()
}

#[test]
fn the_removal_of_a_node_that_never_started_is_recorded_under_its_name() {
    let cluster = Cluster::start(&["a"]);
    let peer = free_address();
    cluster.output(&format!(
        "holdfastctl node add http://{peer} --name db2 --no-wait"
    ));
    cluster.output("holdfastctl node remove db2");
    let ran = cluster.until("holdfastctl events --kind member", |ran| {
        ran.stdout.contains("is to leave")
    });
    assert!(!ran.stdout.contains("node-2"), "{ran:?}");
}

#[test]
fn a_create_with_one_wrong_name_creates_nothing() {
    let cluster = Cluster::start(&["a"]);
    cluster.output("holdfastctl keyspace create eu");
    for (code, names) in [
        (1, "us eu"),
        (1, "us Wrong"),
        (1, "us system"),
        (2, "us us"),
    ] {
        cluster.exits(code, &format!("holdfastctl keyspace create {names}"));
        let all = cluster.json("holdfastctl keyspace list -o json");
        assert_eq!(all.as_array().unwrap().len(), 2, "{names}: {all}");
    }
    cluster.output("holdfastctl keyspace create us asia");
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn a_removal_that_costs_a_zone_or_a_home_needs_force() {
        let mut cluster = Cluster::start(&THREE_ZONES);
        cluster.join("zone-a", free_address(), free_address());
        cluster.until("holdfastctl node list", |ran| {
            ran.stdout.contains("spare\tup")
        });
        let before = states(&cluster);
        let refused = cluster.until("holdfastctl node drain node-3 --no-wait", |ran| {
            ran.code != 4
        });
        assert_eq!(refused.code, 1, "{refused:?}");
        assert!(
            refused.stderr.contains("loss of zone zone-a"),
            "{refused:?}"
        );
        cluster.exits(1, "holdfastctl node remove node-3 --dry-run");

        cluster.output("holdfastctl keyspace create orders --home zone-c");
        let plan = cluster.json("holdfastctl node remove node-3 --force --dry-run -o json");
        let mut keyspaces = plan["keyspaces"].as_array().unwrap().iter();
        let orders = keyspaces.find(|it| it["name"] == "orders").unwrap();
        assert_eq!(orders["voters_after"], json!([1, 2, 4]));
        assert!(orders["losses"].to_string().contains("--home"), "{plan}");
        assert_eq!(states(&cluster)[2], before[2]);

        let forced = cluster.until_ok("holdfastctl node drain node-3 --force");
        assert!(forced.stdout.contains("drained"), "{forced:?}");
        let refused = cluster.exits(1, "holdfastctl node remove node-3");
        assert!(refused.stderr.contains("--home"), "{refused:?}");
        cluster.output("holdfastctl keyspace alter orders --home zone-b");
        cluster.until_ok("holdfastctl node remove node-3");
    }

    #[test]
    #[ignore = "slow"]
    fn a_node_is_added_and_replaces_another_and_each_step_can_be_repeated() {
        let mut cluster = Cluster::start(&THREE_ZONES);
        let refused = cluster.exits(1, "holdfastctl node drain node-3");
        assert!(refused.stderr.contains("add a node first"), "{refused:?}");
        cluster.exits(5, "holdfastctl node remove db9");
        let alone = cluster.exits(1, "holdfastctl node replace 3 --no-wait");
        assert!(alone.stdout.contains("--zone zone-c"), "{alone:?}");
        let replacing = cluster.spawn("holdfastctl node replace node-3");

        let (client, peer) = (free_address(), free_address());
        let add = format!("holdfastctl node add http://{peer} --name db4 --node-zone zone-c");
        let waited = cluster.exits(7, &format!("{add} --wait-timeout 200ms"));
        let peer_flag = format!("--peer-addr {peer}");
        assert!(waited.stdout.contains(&peer_flag), "{waited:?}");
        assert!(waited.stderr.contains("node to start"), "{waited:?}");
        let again = cluster.json(&format!("{add} --no-wait -o json"));
        assert_eq!(
            [&again["id"], &again["state"]],
            [&json!(4), &json!("unstarted")]
        );
        cluster.exits(6, "holdfastctl upgrade check");
        cluster.join("zone-c", client, peer);
        cluster.output(&add);
        assert_eq!(replacing.exit_code(), 0);
        assert_eq!(
            states(&cluster),
            ["node-1 active", "node-2 active", "db4 active"]
        );
        for repeated in ["replace node-3", "remove 3"] {
            let output = cluster.output(&format!("holdfastctl node {repeated}"));
            assert_eq!(output, "node-3 is removed\n");
        }

        cluster.output("holdfastctl autopilot pause --for 30m");
        let paused = cluster.exits(7, "holdfastctl node drain db4 --force --wait-timeout 500ms");
        assert!(
            paused.stderr.contains("paused for another 30 min"),
            "{paused:?}"
        );
        cluster.until("holdfastctl status", |ran| {
            ran.stdout.contains("autopilot is paused")
                && ran.stdout.contains("db4 (id 4) is draining")
        });
        cluster.output("holdfastctl autopilot resume");
        let drained = cluster.output("holdfastctl node drain db4 --force");
        assert_eq!(drained, "db4 (id 4) is drained\n");
        for _ in 0..2 {
            cluster.until_ok("holdfastctl node remove db4");
        }
        cluster.until("holdfastctl events --kind autopilot --since 1h", |ran| {
            ran.stdout.contains("paused") && ran.stdout.contains("resumed")
        });
    }

    #[test]
    #[ignore = "slow"]
    fn member_commands_print_what_etcdctl_prints() {
        let mut cluster = Cluster::start(&["zone-a"]);
        let (client, first, peer) = (free_address(), free_address(), free_address());
        let added = cluster.output(&format!(
            "holdfastctl member add db2 --learner --peer-urls http://{first}"
        ));
        assert!(
            added.starts_with("Member                2 added to cluster "),
            "{added}"
        );
        assert!(
            added.contains(&format!(",db2=http://{first}\"\n")),
            "{added}"
        );
        let update = format!("holdfastctl member update 2 --peer-urls http://{peer} -w json");
        let peer_urls = &cluster.json(&update)["members"][1]["peerURLs"];
        assert_eq!(*peer_urls, json!([format!("http://{peer}")]));
        cluster.exits(1, "holdfastctl member promote 2");
        cluster.join("zone-a", client, peer);
        cluster.until("holdfastctl member promote 2", |ran| {
            ran.stdout.contains("2 promoted in cluster")
        });
        cluster.until("holdfastctl member remove 2", |ran| {
            ran.stdout.contains("2 removed from cluster")
        });
        cluster.exits(1, "holdfastctl member remove ff");
    }

    #[test]
    #[ignore = "slow"]
    fn a_rolling_restart_stops_at_the_first_problem() {
        let mut cluster = Cluster::start(&["zone-c", "zone-a", "zone-b"]);
        let restart = "holdfastctl rolling-restart --settle 1ms";
        let plan = cluster.json(&format!(
            "{restart} --dry-run --command 'touch ran' -o json"
        ));
        let order = plan["nodes"].as_array().unwrap().iter().map(|n| &n["id"]);
        assert!(order.eq(&[json!(2), json!(3), json!(1)]), "{plan}");

        let command = r#"'echo "$NODE_ID $NODE_NAME $NODE_ZONE $NODE_HOST" >> seen; exit 9'"#;
        let failed = cluster.exits(9, &format!("{restart} --command {command}"));
        assert_eq!(cluster.output("cat seen"), "2 node-2 zone-a 127.0.0.1\n");
        assert!(
            failed.stderr.contains("--nodes node-2,node-3,node-1"),
            "{failed:?}"
        );
        let idle = format!("{restart} --grace 500ms --nodes node-3 --command true");
        cluster.until(&idle, |ran| {
            ran.code == 1 && ran.stderr.contains("node-3 did not restart")
        });

        cluster.stop_node(3);
        let sick = cluster.exits(
            6,
            &format!("{restart} --grace 200ms --nodes node-1,node-2 --command 'touch ran'"),
        );
        assert!(sick.stderr.contains("node-3 "), "{sick:?}");
        cluster.output("test ! -e ran");
        let all = format!(r#"{restart} --grace 200ms --command 'exit "1$NODE_ID"'"#);
        // The node that is down is restarted first, so the command exits with 13 for node 3.
        cluster.until(&all, |ran| ran.code == 13);
        let check = cluster.exits(6, "holdfastctl upgrade check");
        assert!(
            check.stdout.contains("nodes\tproblem\tnode-3 "),
            "{check:?}"
        );
    }

    #[test]
    #[ignore = "slow"]
    fn a_node_outside_the_zones_of_a_keyspace_has_no_complaint() {
        let cluster = Cluster::start(&["a", "b", "c", "d"]);
        cluster.until_ok("holdfastctl keyspace create orders --zones a,b,c");
        cluster.until("holdfastctl --keyspace orders status", |ran| {
            ran.stdout.contains("round trip") && !ran.stdout.contains("complains")
        });
    }

    #[test]
    #[ignore = "slow"]
    fn a_standby_site_gets_its_copy_back_and_can_be_lost() {
        let mut cluster = Cluster::start(&["main", "main", "main", "standby", "standby"]);
        cluster.until_ok("holdfastctl keyspace alter default --zones main");
        cluster.until("holdfastctl status --check -o table", |ran| {
            ran.code == 0 && ran.stdout.contains("main has the only copies of default")
        });

        cluster.until_ok("holdfastctl autopilot pause --for 10m");
        cluster.until_ok("holdfastctl keyspace alter default --zones ''");
        cluster.until("holdfastctl status --check", |ran| {
            ran.code == 6 && ran.stdout.contains("its loss would lose the data")
        });
        cluster.until_ok("holdfastctl autopilot resume");
        cluster.until("holdfastctl status --check -o json", |ran| {
            let compact = String::from_iter(ran.stdout.split_whitespace());
            ran.code == 0 && !compact.contains(r#""voters":[1,2,3]"#)
        });

        cluster.until_ok("holdfastctl what-if --lose standby --check");
        cluster.exits(6, "holdfastctl what-if --lose main --check");
        cluster.stop_node(4);
        cluster.stop_node(5);
        cluster.until_ok("holdfastctl put key value");
    }

    #[test]
    #[ignore = "slow"]
    fn a_voter_of_a_keyspace_without_a_quorum_can_go_only_after_that_keyspace() {
        // Commands go to node 1, so it must survive.
        let mut cluster = Cluster::start(&["b", "b", "a", "a", "c"]);
        // On a loaded machine, an attempt can time out and still take effect.
        let create = "holdfastctl keyspace create local --home a --survive node";
        cluster.until(create, |ran| {
            ran.code == 0 || ran.stderr.contains("exists already")
        });
        cluster.stop_node(3);
        cluster.stop_node(4);
        cluster.until("holdfastctl node list", |ran| {
            ran.stdout.matches("down").count() == 2
        });
        let remove = "holdfastctl node remove node-3 --force";
        let is_refusal = |stderr: &str| stderr.contains(r#""local" has 1 working voters of 3"#);
        cluster.until(remove, |ran| is_refusal(&ran.stderr));
        cluster.exits(1, remove);
        let drop = "holdfastctl keyspace drop local --confirm local --force";
        cluster.until(drop, |ran| {
            ran.code == 0 || ran.stderr.contains("does not exist")
        });
        cluster.until_ok(remove);
    }
}

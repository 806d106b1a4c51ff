//! Tests of the commands `watch`, `lease`, `lock`, `elect` and `endpoint` in shell scripts.

use holdfast_testing::ports::free_address;

use crate::cluster::Cluster;

fn one_node() -> Cluster {
    Cluster::start(&["zone-a"])
}

#[test]
fn watch_prints_events_and_runs_commands() {
    let cluster = one_node();
    cluster
        .output("holdfastctl put a 1; holdfastctl put a 2; holdfastctl put b 3; holdfastctl del a");
    assert_eq!(
        cluster.output("holdfastctl watch a --rev 3 --prev-kv --count 2"),
        "PUT\na\n1\na\n2\nDELETE\na\n2\na\n\n"
    );
    let script =
        "echo $ETCD_WATCH_REVISION $ETCD_WATCH_EVENT_TYPE $ETCD_WATCH_KEY $ETCD_WATCH_VALUE";
    for form in [format!("--exec '{script}'"), format!("-- sh -c '{script}'")] {
        let printed = cluster.output(&format!("holdfastctl watch b --rev 2 --count 1 {form}"));
        assert_eq!(printed, "PUT\nb\n3\n4 \"PUT\" \"b\" \"3\"\n");
    }
    cluster.exits(7, "holdfastctl watch a --rev 2 --exec 'exit 7'");

    let _interactive = cluster.spawn(
        "holdfastctl watch -i >out 2>errors <<END\nwrong\nwatch a\nwatch b c\nprogress\nEND\n",
    );
    cluster.until("cat out", |ran| ran.stdout == "progress notify: 5\n");
    cluster.output("grep wrong errors; holdfastctl put bb 4");
    cluster.until("cat out", |ran| ran.stdout.ends_with("5\nPUT\nbb\n4\n"));

    let compacted = cluster.exits(1, "holdfastctl compact 5; holdfastctl watch a --rev 2");
    assert!(
        compacted
            .stderr
            .contains("the revisions before 5 have been compacted"),
        "{compacted:?}"
    );
}

#[test]
fn a_revoked_lease_takes_its_keys_and_ends_its_keep_alive() {
    let cluster = one_node();
    let granted = cluster.output("holdfastctl lease grant 6");
    let id = granted.split(' ').nth(1).unwrap();
    let keep_alive = cluster.spawn(&format!("holdfastctl lease keep-alive {id} >out"));
    cluster.until_ok("grep 'keepalived with TTL(6)' out");
    let shown = cluster.output(&format!(
        "holdfastctl put k v --lease {id}; holdfastctl lease list; holdfastctl lease timetolive {id} --keys"
    ));
    assert!(
        shown.starts_with(&format!("OK\nfound 1 leases\n{id}\n")),
        "{shown}"
    );
    assert!(shown.ends_with("attached keys([k])\n"), "{shown}");
    cluster.exits(
        5,
        &format!("holdfastctl lease revoke {id}; holdfastctl get k"),
    );
    assert_eq!(keep_alive.exit_code(), 0);
    cluster.output("grep 'expired or revoked' out");
    cluster.exits(1, &format!("holdfastctl lease revoke {id}"));
}

#[test]
fn commands_under_a_lock_do_not_overlap() {
    let cluster = one_node();
    cluster.output(
        "for n in 1 2 3; do
           holdfastctl lock l -- sh -c 'mkdir held; echo $ETCD_LOCK_REV >>revs; holdfastctl put k v; rmdir held && echo ok >>done' &
         done; wait; sort -nuc revs",
    );
    assert_eq!(cluster.output("cat done"), "ok\nok\nok\n");
    cluster.exits(7, "holdfastctl lock l -- sh -c 'exit 7'");
    cluster.exits(1, "holdfastctl lock l no-such-program");
    assert_eq!(cluster.output("holdfastctl lease list"), "found 0 leases\n");
}

#[test]
fn a_command_is_stopped_when_its_lock_is_lost() {
    let cluster = one_node();
    let script = "echo $$ >pid; holdfastctl del $ETCD_LOCK_KEY; trap \"\" TERM; exec sleep 600";
    let ran = cluster.exits(1, &format!("holdfastctl lock l -- sh -c '{script}'"));
    assert!(ran.stderr.contains("is lost"), "{ran:?}");
    cluster.exits(1, "kill -0 $(cat pid)");
}

#[test]
fn a_leader_resigns_on_a_signal() {
    let cluster = one_node();
    let first = cluster.spawn("holdfastctl elect e one >first");
    let listener = cluster.spawn("holdfastctl elect e --listen --count 2 >leaders");
    cluster.until_ok("grep -x one first; grep -x one leaders");
    let _second = cluster.spawn("holdfastctl elect e two >second");
    cluster.output(&format!("kill {}", first.0.id()));
    assert_eq!((first.exit_code(), listener.exit_code()), (0, 0));
    assert_eq!(cluster.output("grep -v e/ leaders"), "one\ntwo\n");
}

#[test]
fn an_endpoint_that_is_down_is_reported_beside_the_others() {
    let cluster = one_node();
    let (up, down) = (cluster.endpoint(1), free_address());
    for command in [
        "endpoint health",
        "endpoint status",
        "endpoint hashkv",
        "defrag",
    ] {
        // Only `defrag` changes something, and so has done a part of its work.
        let code = if command == "defrag" { 8 } else { 1 };
        let line = format!("holdfastctl --endpoints {down},{up} {command}");
        let ran = cluster.exits(code, &line);
        assert!(
            ran.stdout.contains(&up) && ran.stdout.lines().count() == 1,
            "{ran:?}"
        );
        assert!(ran.stderr.contains(&down.to_string()), "{ran:?}");
    }
}

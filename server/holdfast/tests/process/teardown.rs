//! A second process frees the memory of a killed node, and never outlives its node for long.

use std::{fs, net::TcpStream};

use crate::harness::{Cluster, Node, PATIENCE, run, signal, until};

/// Returns a field of `/proc/PID/status`, or `None` if the process or the field does not exist.
fn status(pid: u32, name: &str) -> Option<String> {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).ok()?;
    let value = status.lines().find_map(|line| line.strip_prefix(name))?;
    Some(value.trim().to_owned())
}

fn has_memory(pid: u32) -> bool {
    status(pid, "VmRSS:").is_some()
}

/// Returns the only child process of a node.
fn teardown_of(node: &Node) -> u32 {
    let entries = fs::read_dir("/proc").unwrap().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    let parent = Some(node.pid().to_string());
    let children = Vec::from_iter(pids.filter(|pid| status(*pid, "PPid:") == parent));
    assert_eq!(children.len(), 1, "{children:?}");
    assert_eq!(status(children[0], "Name:").unwrap(), "teardown");
    children[0]
}

async fn until_holds(what: &str, holds: impl Fn() -> bool) {
    let check = async || holds().then_some(()).ok_or("not yet".to_owned());
    until(what, PATIENCE, check).await;
}

#[test]
fn a_killed_node_closes_its_ports_before_its_memory_is_freed() {
    run(async |rng| {
        let mut cluster = Cluster::start(rng).await;
        let node = cluster.node_mut(1);
        let teardown = teardown_of(node);
        signal(teardown, libc::SIGSTOP);
        let is_paused = || status(teardown, "State:").unwrap().starts_with('T');
        until_holds("the second process pauses", is_paused).await;
        node.kill9();
        let connection = TcpStream::connect(node.peer_url().trim_start_matches("http://"));
        let had_memory = has_memory(teardown);
        signal(teardown, libc::SIGCONT);
        assert!(connection.is_err() && had_memory, "{connection:?}");
        until_holds("the memory is freed", || !has_memory(teardown)).await;
    });
}

#[test]
fn the_second_process_gets_no_signal_of_its_node_and_may_be_lost() {
    run(async |rng| {
        let mut cluster = Cluster::start(rng).await;
        let [first, second] = [1, 2].map(|id| teardown_of(cluster.node(id)));
        let directory = fs::read_link(format!("/proc/{first}/cwd")).unwrap();
        assert_eq!(directory.to_str(), Some("/"));
        assert_eq!(status(first, "NSpgid:"), Some(first.to_string()));
        signal(first, libc::SIGTERM);
        signal(second, libc::SIGKILL);
        cluster.write(4, 100).await.assert_no_failures();
        assert!(has_memory(first));
        for (id, teardown) in [(1, first), (2, second)] {
            cluster.node_mut(id).stop().await;
            assert_eq!(status(teardown, "Name:"), None, "the node has reaped it");
        }
    });
}

//! A suspension of the machine counts towards the age of a node's data.

use std::{fs, process::Command};

use super::*;

/// Once the file `$SUSPENDED` exists, the clock that counts suspensions is an hour ahead of the monotonic one.
const LIBRARY: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdlib.h>
#include <time.h>
#include <unistd.h>
int clock_gettime(clockid_t clock, struct timespec *time) {
  static int (*true_clock)(clockid_t, struct timespec *);
  if (!true_clock) true_clock = dlsym(RTLD_NEXT, "clock_gettime");
  int result = true_clock(clock, time);
  if (clock == CLOCK_BOOTTIME && access(getenv("SUSPENDED"), F_OK) == 0) time->tv_sec += 3600;
  return result;
}"#;

#[test]
fn a_resumed_leader_or_follower_counts_the_time_for_which_it_was_suspended() {
    crate::harness::run(async |rng| {
        let mut cluster = Cluster::new(rng, 5, |_| {});
        let [source, library, suspended] =
            ["clock.c", "clock.so", "suspended"].map(|name| cluster.dir().join(name));
        fs::write(&source, LIBRARY).unwrap();
        let mut cc = Command::new("cc");
        cc.args(["-shared", "-fPIC", "-o"])
            .args([&library, &source]);
        assert!(cc.arg("-ldl").status().unwrap().success());
        for node in &mut cluster.nodes {
            node.start_as(|it| {
                it.env("LD_PRELOAD", &library).env("SUSPENDED", &suspended);
            });
        }
        cluster.until_leaders().await;
        let leader = cluster.leader().await;
        // These two are a minority, so the follower hears only what the leader knew before.
        let resumed = [leader, cluster.others(leader)[0]];
        for id in resumed {
            let fresh = async || ask(cluster.node(id).kv(), read(Some("0ms"), false)).await;
            until_ok("a fresh read", fresh).await;
        }
        for id in (1..=5).filter(|id| !resumed.contains(id)) {
            cluster.node(id).pause();
        }
        fs::write(&suspended, "").unwrap();
        for id in resumed {
            let answer = ask(cluster.node(id).kv(), read(Some("10m"), false)).await;
            assert_eq!(answer.unwrap_err().code(), Code::Unavailable, "node {id}");
        }
    });
}

//! A suspension of the machine counts towards the age of a node's data.

use std::{fs, process::Command};

use super::*;

/// Each byte of the file `$SUSPENDED` puts the clock that counts suspensions an hour ahead of the monotonic one.
const LIBRARY: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <time.h>
int clock_gettime(clockid_t clock, struct timespec *time) {
  static int (*true_clock)(clockid_t, struct timespec *);
  if (!true_clock) true_clock = dlsym(RTLD_NEXT, "clock_gettime");
  int result = true_clock(clock, time);
  struct stat file;
  if (clock == CLOCK_BOOTTIME && stat(getenv("SUSPENDED"), &file) == 0) time->tv_sec += 3600 * file.st_size;
  return result;
}"#;

#[test]
fn a_resumed_leader_or_follower_counts_the_time_for_which_it_was_suspended() {
    crate::harness::run(async |rng| {
        let mut cluster = Cluster::new(rng, 3, |_| {});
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
        for hours in [1, 2] {
            let leader = cluster.leader().await;
            let id = if hours == 1 {
                leader
            } else {
                cluster.others(leader)[0]
            };
            let node = cluster.node(id);
            until_ok("a fresh read", async || {
                ask(node.kv(), read(Some("0ms"), false)).await
            })
            .await;
            let others = Vec::from_iter(cluster.others(id).into_iter().map(|it| cluster.node(it)));
            others.iter().for_each(|it| it.pause());
            fs::write(&suspended, "h".repeat(hours)).unwrap();
            let answer = ask(node.kv(), read(Some("10m"), false)).await;
            assert_eq!(answer.unwrap_err().code(), Code::Unavailable, "node {id}");
            others.iter().for_each(|it| it.resume());
        }
    });
}

//! `holdfastctl mirror`. Each check takes a source and a destination, so `needs_etcd` also runs them from and to etcd.

pub mod lockstep;

use holdfast_launcher::Process;

use crate::cluster::{Cluster, THREE_ZONES};

/// The source and the destination of a mirror, as command-line options.
pub struct Pair<'a> {
    pub cluster: &'a Cluster,
    /// Global options for the source.
    pub source: String,
    /// Global options for the destination.
    pub destination: String,
    /// The destination as arguments of `mirror`.
    pub target: String,
}

impl Pair<'_> {
    /// Adds definitions of the shell functions `src`, `dst` and `mirror` to a script.
    fn script(&self, script: &str) -> String {
        let (source, destination, target) = (&self.source, &self.destination, &self.target);
        format!(
            "src() {{ holdfastctl {source} \"$@\"; }}\ndst() {{ holdfastctl {destination} \"$@\"; }}\n\
             mirror() {{ src mirror {target} \"$@\"; }}\n{script}"
        )
    }

    #[track_caller]
    fn output(&self, script: &str) -> String {
        self.cluster.output(&self.script(script))
    }

    fn spawn(&self, options: &str) -> Process {
        // Delete the previous mirror's progress file, so that it is not read as that of the new process.
        self.output("rm -f progress");
        let (source, target) = (&self.source, &self.target);
        self.cluster.spawn(&format!(
            "holdfastctl {source} mirror {target} {options} >progress 2>>warnings"
        ))
    }

    fn until(&self, script: &str) {
        self.cluster.until_ok(&self.script(script));
    }

    fn until_equal(&self, prefix: &str) {
        self.until(&format!(
            "src get {prefix} --prefix >a; dst get {prefix} --prefix >b; cmp a b"
        ));
    }

    /// Writes the keys `PREFIX1` to `PREFIX100` in one revision.
    fn fill(&self, side: &str, prefix: &str) {
        self.output(&format!(
            "(echo; seq 100 | sed 's|.*|put {prefix}& {side}|'; echo; echo) | {side} txn"
        ));
    }

    pub fn check_all(&self) {
        self.copies_pages_and_prunes_on_request();
        self.follows_revisions_atomically();
        self.resumes_and_reports_compaction();
        self.treats_leases_as_asked();
    }

    fn copies_pages_and_prunes_on_request(&self) {
        self.fill("src", "c/a");
        self.fill("src", "c/b");
        self.fill("dst", "d/a1");
        self.output("src put c/ bare; src put c0 outside; dst put d/z extra; dst put d0 outside");
        let copy = "mirror --prefix c/ --dest-prefix d/ --once";
        let ran = self.cluster.exits(6, &self.script(copy));
        assert!(!ran.stdout.contains("behind the source"), "{ran:?}");
        assert!(ran.stdout.contains("copied 201 of 201 keys"), "{ran:?}");
        assert!(
            ran.stderr.contains("92 keys exist only in the destination"),
            "{ran:?}"
        );
        self.output(&format!("{copy} --keep-extra; dst get d/z"));
        let pruned = self.output(&format!("{copy} --prune"));
        assert!(
            pruned.ends_with("0 behind the source, 92 changes written\n"),
            "{pruned}"
        );
        let source = self.output("src get c/ --prefix").replace("c/", "d/");
        assert_eq!(self.output("dst get d --prefix"), source + "d0\noutside\n");
    }

    fn follows_revisions_atomically(&self) {
        let _mirror = self.spawn("--prefix f/");
        self.until("grep '0 behind' progress");
        self.fill("src", "f/a");
        self.fill("src", "f/b");
        self.until_equal("f/");
        let revisions =
            self.output("dst get f/ --prefix -o json | grep -o 'mod_revision\":[0-9]*' | uniq -c");
        let sizes = revisions
            .lines()
            .map(|line| line.split_whitespace().next().unwrap());
        assert_eq!(sizes.collect::<Vec<_>>(), ["100", "100"]);
        self.output("src put f/k 1; src put f/k 2");
        self.until_equal("f/");
        // This range has more keys than a transaction has operations.
        self.takes_one_revision("src del f/a f/c");
        let pair = "large=$(printf %0600000d 0); printf '\\nput f/a %s\\nput f/b %s\\n\\n\\n' $large $large | src txn";
        self.takes_one_revision(pair);
        // The names of these keys are larger than a request. The destination's own key between them must stay.
        self.output(
            "for part in a b c d; do (echo; seq 100 | sed \"s|.*|put f/$part&$(printf %05000d 0) v|\"; echo; echo) | src txn; done",
        );
        self.until_equal("f/");
        self.output("dst put f/c own");
        let before = self.destination_revision();
        self.output("src del f/ --prefix");
        self.until("test \"$(dst get f/ --prefix --keys-only)\" = f/c");
        assert_eq!(self.destination_revision(), before + 1);
    }

    fn destination_revision(&self) -> i64 {
        let found = self
            .cluster
            .json(&self.script("dst get f --prefix --limit 1 --keys-only -o json"));
        found["header"]["revision"].as_i64().unwrap()
    }

    /// Runs a script that writes one revision below `f/`, which must become one revision of the destination.
    fn takes_one_revision(&self, script: &str) {
        let before = self.destination_revision();
        self.output(script);
        self.until_equal("f/");
        assert_eq!(self.destination_revision(), before + 1, "{script}");
    }

    fn resumes_and_reports_compaction(&self) {
        let options = "--prefix r/ --state-key state --leases skip";
        self.output("src put r/a 1; src put r/b 1; src put r/c 1");
        let first = self.spawn(options);
        self.until("grep '0 behind' progress");
        // A second mirror takes over, and the first one stops.
        let resumed = self.output(&format!("mirror {options} --once; src del r/a"));
        assert!(!resumed.contains("copied"), "{resumed}");
        assert_eq!(first.exit_code(), 8);
        self.output(&format!("mirror {options} --once"));
        self.until_equal("r/");
        self.cluster
            .exits(2, &self.script("mirror --prefix other/ --state-key state"));

        let put = self
            .cluster
            .json(&self.script("src del r/b >/dev/null; src put r/c 2 -o json"));
        self.output(&format!("src compact {}", put["header"]["revision"]));
        let ran = self
            .cluster
            .exits(1, &self.script(&format!("mirror {options} --once")));
        assert!(ran.stderr.contains("--prune"), "{ran:?}");
        self.output(&format!("mirror {options} --once --prune"));
        assert_eq!(self.output("dst get r/ --prefix"), "r/c\n2\n");
    }

    fn treats_leases_as_asked(&self) {
        let granted = self.output("src lease grant 600");
        let id = granted.split(' ').nth(1).unwrap();
        self.output(&format!(
            "src put l/leased v --lease {id}; src put l/plain v"
        ));
        let keys = "dst get l/ --prefix --keys-only";
        let lease = format!("dst lease timetolive {id} --keys");
        let once = |mode: &str| {
            self.output(&format!(
                "mirror --prefix l/ --once --leases {mode} >/dev/null; {keys}; {lease}"
            ))
        };
        assert_eq!(
            once("skip"),
            format!("l/plain\nlease {id} already expired\n")
        );
        assert_eq!(
            once("detach"),
            format!("l/leased\nl/plain\nlease {id} already expired\n")
        );
        let copied = once("copy");
        assert!(
            copied.contains("TTL(600s)") && copied.ends_with("([l/leased])\n"),
            "{copied}"
        );

        // The destination's copy of the lease ends while no mirror is running.
        let options = "--prefix l/ --state-key lease-state";
        self.output(&format!("mirror {options} --once; dst lease revoke {id}"));
        let _mirror = self.spawn(options);
        self.until_equal("l/");
        // The destination's copy of the lease ends again, this time while the mirror is running.
        self.output(&format!(
            "dst lease revoke {id}; src put l/second v --lease {id}"
        ));
        self.until_equal("l/");
        self.output(&format!("src lease revoke {id}"));
        self.until_equal("l/");
    }
}

#[test]
fn a_mirror_keeps_the_old_versions_of_its_destination_and_names_a_compaction() {
    let cluster = Cluster::start(&THREE_ZONES[..1]);
    cluster.output(
        "holdfastctl keyspace create earlier; holdfastctl --keyspace earlier put flags/a good; \
         holdfastctl put flags/a bad; holdfastctl del flags/a",
    );
    let mirror = "holdfastctl --keyspace earlier mirror $HOLDFAST_ENDPOINTS --prefix flags/ --once";
    cluster.output(mirror);
    let values = "holdfastctl get flags/a --rev 2; holdfastctl get flags/a";
    assert_eq!(cluster.output(values), "flags/a\nbad\nflags/a\ngood\n");
    let ran = cluster.exits(0, &format!("{mirror} --raise-revision always"));
    assert!(ran.stderr.contains("revisions are compacted"), "{ran:?}");
    assert_eq!(cluster.exits(0, mirror).stderr, "");
}

#[test]
fn a_mirror_takes_over_from_one_that_is_busy() {
    let cluster = Cluster::start(&THREE_ZONES[..1]);
    cluster.output("holdfastctl keyspace create copy");
    let mirror = "holdfastctl mirror $HOLDFAST_ENDPOINTS --dest-keyspace copy --state-key state";
    let _writer =
        cluster.spawn("holdfastctl bench put --concurrency 1 --keys 5 --duration 5m >/dev/null");
    let mut running = None;
    for round in 0..4 {
        let next = cluster.spawn(&format!("{mirror} >progress-{round}"));
        if let Some(previous) = running.replace(next) {
            assert_eq!(previous.exit_code(), 8);
        }
        cluster.until_ok(&format!(
            "grep '[1-9][0-9]* changes written' progress-{round}"
        ));
    }
}

#[test]
fn a_mirror_notices_a_source_that_has_gone_back() {
    let [mut source, destination] = [(); 2].map(|()| Cluster::start(&THREE_ZONES[..1]));
    let pair = Pair {
        cluster: &destination,
        source: format!("--endpoints {}", source.endpoint(1)),
        destination: String::new(),
        target: "$HOLDFAST_ENDPOINTS".into(),
    };
    pair.output("for value in 1 2 3; do src put old $value; done");
    let _mirror = pair.spawn("--prune");
    pair.until_equal("''");
    source.wipe_node(1);
    pair.until("src put new 1");
    pair.until_equal("''");
    pair.output("grep 'has gone back' warnings");
}

mod slow {
    use super::*;

    #[test]
    #[ignore = "slow"]
    fn protected_keys_reach_an_open_destination_only_on_request() {
        let [source, destination] = [(); 2].map(|()| Cluster::start(&THREE_ZONES[..1]));
        let protect = "holdfastctl user add root:secret; holdfastctl auth enable";
        source.output(&format!("holdfastctl put card 1; {protect}"));
        let mirror = format!(
            "holdfastctl --user root:secret mirror {} --once",
            destination.endpoint(1)
        );
        let ran = source.exits(2, &mirror);
        assert!(ran.stderr.contains("--no-users"), "{ran:?}");
        destination.exits(5, "holdfastctl get card");
        source.output(&format!("{mirror} --no-users"));
        destination.output(&format!("holdfastctl get card; {protect}"));
        source.output(&format!("{mirror} --dest-user root:secret"));
    }

    #[test]
    #[ignore = "slow"]
    fn a_keyspace_is_mirrored_to_another() {
        let cluster = Cluster::start(&THREE_ZONES);
        cluster.output("holdfastctl keyspace create copy");
        let ran = cluster.exits(2, "holdfastctl mirror $HOLDFAST_ENDPOINTS");
        assert!(ran.stderr.contains("the same keyspace"), "{ran:?}");
        let pair = Pair {
            cluster: &cluster,
            source: String::new(),
            destination: "--keyspace copy".into(),
            target: format!("{} --dest-keyspace copy", cluster.endpoint(1)),
        };
        pair.check_all();
    }

    #[test]
    #[ignore = "slow"]
    fn a_watch_that_moves_to_the_destination_is_not_silent() {
        let cluster = Cluster::start(&THREE_ZONES);
        cluster.output("holdfastctl keyspace create copy; holdfastctl keyspace create shared");
        cluster.output("holdfastctl --keyspace shared put other 1");
        let put = cluster.json("for n in 1 2 3 4; do holdfastctl put a/k $n; done >/dev/null; holdfastctl put a/k 5 -o json");
        let seen = put["header"]["revision"].as_i64().unwrap();
        let mirror = |keyspace: &str, options: &str| {
            let to = format!("{} --dest-keyspace {keyspace}", cluster.endpoint(1));
            cluster.exits(0, &format!("holdfastctl mirror {to} --once {options}"))
        };
        let revision = |keyspace: &str| {
            let found = cluster.json(&format!(
                "holdfastctl --keyspace {keyspace} get a/k -o json"
            ));
            found["header"]["revision"].as_i64().unwrap()
        };
        let assert_compacted = |keyspace: &str| {
            let watch = format!(
                "timeout 20 holdfastctl --keyspace {keyspace} watch a/k --rev {}",
                seen + 1
            );
            let ran = cluster.exits(1, &watch);
            assert!(ran.stderr.contains("compacted"), "{ran:?}");
        };
        mirror("copy", "");
        assert_compacted("copy");
        let raised = revision("copy");
        assert!(raised < 100_000_000_000_000, "{raised}");
        mirror("copy", "");
        assert_eq!(revision("copy"), raised, "one jump is enough");

        // The mirror compacts a destination that also has other keys only if the user requests it.
        let ran = mirror("shared", "--prefix a/");
        assert!(ran.stderr.contains("--raise-revision always"), "{ran:?}");
        assert_eq!(revision("shared"), 3);
        mirror("shared", "--prefix a/ --raise-revision always");
        assert_compacted("shared");
        assert_eq!(
            cluster.output("holdfastctl --keyspace shared get other"),
            "other\n1\n"
        );
    }
}

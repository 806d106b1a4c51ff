//! Tests of `--in-copy` on real nodes.

mod slow {
    use holdfast_jepsen::evidence::Results;

    use crate::nodes::{self, MACHINE, harness};

    #[test]
    #[ignore = "slow"]
    fn a_copy_ends_under_writes_although_its_link_breaks() {
        let _alone = MACHINE.blocking_write();
        let dir = tempfile::tempdir().unwrap();
        let args = "run --audit --in-copy broken-link --server-arg=--log-entries-max=20 \
                    --time 1s --rate 50 --seed 1 --out run --bin";
        let mut command = harness();
        command.current_dir(dir.path()).args(args.split(' '));
        let output = command.arg(nodes::holdfast()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let results = Results::read(&dir.path().join("run/results.json")).unwrap();
        let mut findings = results.findings.iter();
        assert!(findings.any(|it| it.checker == "copy" && it.checked > 0));
    }
}

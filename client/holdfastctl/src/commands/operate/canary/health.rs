//! Compares the cluster's health findings with those from before the canary's restart. No I/O.

use holdfast_client::proto::v1::{self, Severity};
use holdfast_health::{Kind, describe};

use super::verdict::{Finding, Verdict};

/// Judges the new health findings about the canary, about the keyspace that it has `led`, and about the backup archive.
pub fn judge(
    canary: u64,
    led: Option<&str>,
    before: &[v1::Finding],
    now: &[v1::Finding],
) -> Finding {
    let subject = |it: &v1::Finding| (it.kind.clone(), it.keyspace.clone(), it.node_id);
    let is_new = |it: &&v1::Finding| before.iter().all(|old| subject(old) != subject(it));
    let concerns_canary = |it: &&v1::Finding| match it.node_id {
        // Ignore other cluster-wide findings. A leader change briefly puts a keyspace at risk, and the rolling restart
        // waits for that to end anyway.
        0 => Kind::BackupUnhealthy.is(it) && (it.keyspace.is_empty() || Some(&*it.keyspace) == led),
        // Ignore a slow disk, because the other nodes may share that disk.
        node => node == canary && !Kind::DiskSlow.is(it),
    };
    let is_missing_report = |it: &&v1::Finding| Kind::Unknown.is(it) && it.node_id == 0;
    let worst = now.iter().filter(is_new).find(concerns_canary);
    let worst = worst.filter(|it| it.severity() != Severity::Notice);
    let (verdict, evidence) = match worst.or(now.iter().find(is_missing_report)) {
        None => (Verdict::Good, "no new finding".to_owned()),
        Some(it) if it.severity() == Severity::Unknown => (Verdict::Unknown, describe(it)),
        Some(it) => (Verdict::Bad, describe(it)),
    };
    Finding {
        check: "health".to_owned(),
        verdict,
        evidence,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_new_finding_that_the_canary_can_have_caused_counts() {
        let of_backup = |keyspace: &str| v1::Finding {
            keyspace: keyspace.into(),
            ..Kind::BackupUnhealthy.because("read-only")
        };
        let old = [Kind::CertificateExpiring.of_node(1, "soon")];
        let verdict = |it| judge(1, Some("orders"), &old, &[it]).verdict;
        assert_eq!(verdict(of_backup("orders")), Verdict::Bad);
        assert_eq!(verdict(of_backup("")), Verdict::Bad);
        assert_eq!(verdict(Kind::NodeFaulty.of_node(1, "")), Verdict::Bad);
        assert_eq!(verdict(Kind::Unknown.because("late")), Verdict::Unknown);
        for harmless in [
            of_backup("other"),
            old[0].clone(),
            Kind::NodeFaulty.of_node(2, ""),
        ] {
            assert_eq!(verdict(harmless), Verdict::Good);
        }
    }
}

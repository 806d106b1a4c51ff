//! The findings about keyspaces: their voters, backups, quotas and budgets.

use holdfast_proto::v1::{
    ActivityResponse, BackupState, Budget, Finding, KeyspaceActivity, PlacedKeyspace,
};

use crate::{Kind, limits};

/// The beginning of the risk that placement reports when too few voters answer. Older nodes have the same words.
const NO_QUORUM: &str = "no quorum";

pub(crate) fn judge_placement(keyspace: &PlacedKeyspace) -> Vec<Finding> {
    let name = &keyspace.name;
    let finding = |risk: &String| {
        if risk.starts_with(NO_QUORUM) {
            return labelled(NO_QUORUM, Kind::KeyspaceDown.of_keyspace(name, risk));
        }
        match keyspace.leader {
            0 => Kind::KeyspaceDown.of_keyspace(name, risk),
            _ => Kind::KeyspaceAtRisk.of_keyspace(name, risk),
        }
    };
    keyspace.risks.iter().map(finding).collect()
}

fn labelled(label: &str, finding: Finding) -> Finding {
    Finding {
        label: label.to_owned(),
        ..finding
    }
}

/// Judges what the leader of a keyspace reports. A kept copy takes no writes and has no backup.
pub(crate) fn judge_state(keyspace: &KeyspaceActivity) -> Vec<Finding> {
    let Some(state) = keyspace
        .state
        .as_ref()
        .filter(|_| keyspace.kept_until_ms == 0)
    else {
        return Vec::new();
    };
    let name = &keyspace.name;
    let mut findings = Vec::from_iter(state.backup.as_ref().and_then(|it| judge_backup(name, it)));
    let quota = keyspace.settings.as_ref().map_or(0, |it| it.bytes_max);
    if quota > 0 && state.bytes as f64 > limits::QUOTA_SHARE_MAX * quota as f64 {
        let text = format!(
            "it uses {} % of its quota",
            state.bytes / quota.div_ceil(100)
        );
        findings.push(Kind::QuotaNearlyFull.of_keyspace(name, text));
    }
    findings
}

fn judge_backup(name: &str, backup: &BackupState) -> Option<Finding> {
    if !backup.error.is_empty() {
        return Some(Kind::BackupUnhealthy.of_keyspace(name, &backup.error));
    }
    if backup.is_behind {
        return Some(Kind::BackupBehind.of_keyspace(name, "it is behind"));
    }
    let overdue = Kind::BackupUnhealthy.of_keyspace(name, "its verification is overdue");
    backup
        .is_unverified
        .then(|| labelled("not verified", overdue))
}

pub(crate) fn judge_restores(activity: &ActivityResponse) -> Vec<Finding> {
    let recorded = activity.restores.iter();
    let recorded = recorded
        .map(|it| Kind::RestoreUnfinished.because(format!("restore {} is unfinished", it.id)));
    let loading = activity.nodes.iter().flat_map(|it| &it.loading_keyspaces);
    let loading = loading.map(|name| {
        Kind::RestoreUnfinished.of_keyspace(name, "it serves no client until it is loaded")
    });
    recorded.chain(loading).collect()
}

pub(crate) fn judge_budget(budget: &Budget) -> Vec<Finding> {
    let (name, objective) = (&budget.keyspace, &budget.objective);
    let mut findings = Vec::new();
    if budget.burn_rate_5m.min(budget.burn_rate_1h) > limits::BURN_RATE_MAX {
        findings.push(
            Kind::BudgetBurningFast.of_keyspace(name, format!("its {objective} budget burns fast")),
        );
    }
    if budget.is_spent {
        findings
            .push(Kind::BudgetSpent.of_keyspace(name, format!("its {objective} budget is spent")));
    }
    findings
}

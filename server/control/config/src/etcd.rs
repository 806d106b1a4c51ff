//! Translates the command line of etcd 3.5 to 3.7 into the settings of `holdfast start`. Nothing below it knows of that.
//!
//! ```text
//!   flags ◀─ ETCD_* ──┐
//!                     ├─ sources ─▶ values ─ translate ─▶ Given ─ load ─▶ Config
//!   or the YAML file ─┘                 ▲
//!                                     flags: one row for each flag of etcd
//! ```
//!
//! Each flag is translated, ignored with one warning, or refused with the reason. A flag that promises security or
//! durability is never ignored.

mod flags;
mod sources;
#[cfg(test)]
mod tests;
mod translate;
mod urls;

use std::path::Path;

pub use self::{
    flags::{Effect, ROWS, Row},
    sources::CommandLine,
    translate::load,
};

/// Pairs of etcd's flag and the flag of `holdfast start` with the same meaning.
const ALIASES: &[(&str, &str)] = &[
    ("listen-client-urls", "client-addr"),
    ("listen-peer-urls", "peer-addr"),
    ("advertise-client-urls", "advertise-client-url"),
    ("initial-advertise-peer-urls", "advertise-peer-url"),
    ("initial-cluster-token", "cluster-name"),
    ("heartbeat-interval", "heartbeat-interval-ms"),
    ("max-request-bytes", "request-bytes-max"),
    ("max-txn-ops", "txn-ops-max"),
    (
        "experimental-watch-progress-notify-interval",
        "watch-progress-notify-interval",
    ),
];

/// Returns etcd's name for a flag of `holdfast start`, if the name differs. Names have no leading dashes.
pub fn alias(flag: &str) -> Option<&'static str> {
    ALIASES
        .iter()
        .find_map(|(etcd, ours)| (*ours == flag).then_some(*etcd))
}

/// Returns advice for a flag that etcd has and `holdfast start` refuses.
pub fn tip(flag: &str) -> Option<&'static str> {
    let is_alias = ALIASES.iter().any(|(etcd, _)| *etcd == flag);
    let is_ours = crate::settings::SETTINGS.iter().any(|it| it.flag == flag);
    if is_alias || is_ours || ["config", "initial-cluster-state"].contains(&flag) {
        return None;
    }
    Some(match flags::find(flag)?.row.effect {
        Effect::Ignored(why) | Effect::Refused(why) => why,
        Effect::Same | Effect::Renamed(_) | Effect::Derived(_) => "only `holdfast etcd` takes it",
    })
}

/// Returns the steps for a move if a data directory holds the files of etcd. Such a directory must not count as empty.
pub(crate) fn directory_problem(data_dir: &Path) -> Option<&'static str> {
    data_dir.join("member").symlink_metadata().is_ok().then_some(
        "has the directory member/ of etcd, which Holdfast does not run on; nothing was changed. To move the data, run \
         `etcdctl snapshot save FILE` against etcd, stop all members, move member/ out of each data directory, and \
         start all members with HOLDFAST_RESTORE_FROM=FILE; see docs/migrate-from-etcd.md",
    )
}

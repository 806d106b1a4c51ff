//! Decides the record of a restored keyspace: its settings, its voters and the revision at which it continues.

use holdfast_keyspace::{Contents, placement_spec, replacement, revisions::Clock, stale_rights};
use holdfast_mvcc as mvcc;
use holdfast_placement::Cluster;
use holdfast_proto::v1::{
    BeginRestoreRequest, Keyspace, KeyspaceSettings, PlannedKeyspace, RestoreRequest, StaleRights,
};

use super::error::{RestoreError, invalid, refused};
use crate::limits;

/// Returns the revision at which a restored keyspace continues. `floor` is above the replaced keyspace's revision.
pub(super) fn continuing_revision(
    request: &RestoreRequest,
    begin: &BeginRestoreRequest,
    floor: i64,
    clock: Clock,
) -> Result<i64, RestoreError> {
    let above_backup = |bump| begin.backup_revision.saturating_add(bump);
    holdfast_planted::planted!(RestoreSetsRevisionsBack => return Ok(above_backup(1)));
    let seen = request.revision_seen.max(begin.backup_revision).max(0);
    let revision = floor.max(match begin.revision_bump {
        0 => clock.above_lost(seen, request.seen_at_ms, limits::RESTORE_REVISION_MARGIN),
        bump => above_backup(bump),
    });
    let max = mvcc::RESTORED_REVISION_MAX;
    if begin.backup_revision < 1 || begin.revision_bump < 0 || revision > max {
        return Err(invalid(format_args!(
            "the revision of the backup and its bump must be positive, and together at most {max}"
        )));
    }
    Ok(revision)
}

pub(super) fn changed_meanwhile(name: &str) -> RestoreError {
    refused(format!(
        "keyspace {name:?} was created, altered or replaced during this restore, so it is left as it is"
    ))
}

/// Fails if a keyspace has changed since the caller made its plan.
pub(super) fn check_as_planned(
    name: &str,
    request: &RestoreRequest,
    present: Option<&Keyspace>,
) -> Result<(), RestoreError> {
    let now = PlannedKeyspace {
        group_id: present.map_or(0, |it| it.group_id),
        settings: present.and_then(|it| it.settings.clone()),
    };
    match &request.planned {
        Some(planned) if *planned != now && *planned != as_older_programs_see(now) => {
            Err(changed_meanwhile(name))
        }
        _ => Ok(()),
    }
}

/// Hides the setting that a keyspace serves with stale rights, because an older `holdfastctl` does not see it. A
/// restore by that program can only turn the setting off.
fn as_older_programs_see(keyspace: PlannedKeyspace) -> PlannedKeyspace {
    PlannedKeyspace {
        settings: keyspace.settings.clone().map(without_serving),
        ..keyspace
    }
}

fn without_serving(mut settings: KeyspaceSettings) -> KeyspaceSettings {
    if settings.serves_stale_rights() {
        settings.set_stale_rights(StaleRights::Unspecified);
    }
    settings
}

/// Returns the settings of a restored keyspace, as the restore plan has chosen them. If the request has no plan, an
/// existing keyspace keeps any settings that an operator has given it.
pub(super) fn settings(request: &RestoreRequest, present: Option<&Keyspace>) -> KeyspaceSettings {
    let given = request.begin.as_ref().and_then(|it| it.settings.clone());
    let own = present.and_then(|it| it.settings.clone());
    // Ignore the choice to serve with stale rights: a new cluster can turn it on without an operator.
    let is_set = |it: &KeyspaceSettings| without_serving(it.clone()) != KeyspaceSettings::default();
    let own = own.filter(|it| request.planned.is_none() && is_set(it));
    own.or(given).unwrap_or_default()
}

/// Returns the temporary record under which `keyspace` is loaded while `present` serves. Its load ends at the revision
/// after the backup's.
pub(super) fn staged(
    keyspace: Keyspace,
    present: &Keyspace,
    backup_revision: i64,
    contents: &Contents,
) -> Result<Keyspace, RestoreError> {
    let name = replacement::staging_name(present);
    if contents
        .keyspaces
        .get(&name)
        .is_some_and(|it| !it.is_staged)
    {
        return Err(refused(format!(
            "the restore needs the name {name:?} while it loads, but a keyspace has it"
        )));
    }
    Ok(Keyspace {
        name,
        restored_revision: backup_revision + 1,
        is_staged: true,
        ..keyspace
    })
}

/// Chooses the voters of a restored keyspace. It succeeds in some cases in which creating a keyspace would fail.
pub(super) fn place(
    name: &str,
    settings: KeyspaceSettings,
    cluster: &Cluster,
    contents: &Contents,
) -> Result<Keyspace, RestoreError> {
    let mut others = contents.clone();
    let present = others.keyspaces.remove(name).unwrap_or_default();
    let present_settings = present.settings.unwrap_or_default();
    placement_spec::check(&settings).map_err(invalid)?;
    // A cluster that can restore and has no roster record yet is new, so it has all features.
    if let Some(roster) = contents.recorded_roster() {
        placement_spec::check_feature(&settings, roster)
            .and_then(|()| stale_rights::check_feature(&settings, roster))
            .map_err(|why| refused(why.to_string()))?;
    }
    let may_vote = Vec::from_iter(
        cluster
            .nodes
            .keys()
            .copied()
            .filter(|id| cluster.may_vote(*id)),
    );
    let may_keep_voters = settings == present_settings && !present.voters.is_empty();
    let all_vote = cluster.all_vote(&placement_spec::of(name, &settings, cluster));
    let voters = match placement_spec::place(name, &settings, cluster, &others) {
        // Keep all voters. With fewer, the keyspace would survive fewer failures than the member list suggests.
        _ if all_vote && may_keep_voters => present.voters,
        // Creating a keyspace would fill in the survival goal. A restore sets only the settings in its plan.
        Ok(placed) => {
            return Ok(Keyspace {
                settings: Some(settings),
                ..placed
            });
        }
        // With fewer than three nodes that may vote, each is a voter, as for the keyspace `default`.
        Err(_) if may_vote.len() < 3 && settings.zones.is_empty() => may_vote,
        // Some nodes may be down, but the replaced keyspace has just answered, so its voters have a quorum.
        Err(_) if may_keep_voters => present.voters,
        // The restore client recognizes this refusal by the words `or pass --default-settings`.
        Err(unmet) => {
            return Err(refused(format!(
                "{unmet}; create the keyspace with other settings first, or pass --default-settings{}",
                if settings.zones.is_empty() {
                    ""
                } else {
                    " and --lift-zones"
                }
            )));
        }
    };
    Ok(Keyspace {
        name: name.to_owned(),
        group_id: contents.next_group(),
        settings: Some(settings),
        founders: voters.clone(),
        voters,
        ..Default::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_of_a_small_cluster_gets_no_vote() {
        let mut cluster = Cluster::default();
        for id in [1, 2] {
            let (zone, health) = (format!("zone-{id}"), holdfast_placement::Health::Healthy);
            cluster
                .nodes
                .insert(id, holdfast_placement::Node { zone, health });
        }
        cluster.readers.insert(2);
        let saved = KeyspaceSettings {
            replicas: 3,
            ..Default::default()
        };
        let placed = place("orders", saved, &cluster, &Contents::default());
        assert_eq!(placed.ok().map(|it| it.voters), Some(vec![1]));
    }

    #[test]
    fn a_keyspace_in_which_all_members_vote_keeps_its_voters() {
        let voters = vec![1, 2, 3, 4];
        let mut cluster = Cluster::default();
        for id in &voters {
            let (zone, health) = (format!("zone-{id}"), holdfast_placement::Health::Healthy);
            cluster
                .nodes
                .insert(*id, holdfast_placement::Node { zone, health });
        }
        cluster.all_vote_in.insert("default".to_owned());
        let mut contents = Contents::default();
        let present = Keyspace {
            voters: voters.clone(),
            ..Keyspace::default()
        };
        contents.keyspaces.insert("default".to_owned(), present);
        let placed = place("default", KeyspaceSettings::default(), &cluster, &contents);
        assert_eq!(placed.ok().map(|it| it.voters), Some(voters));
    }

    #[test]
    fn a_keyspace_continues_above_the_backup_the_clock_and_what_it_replaces() {
        let clock = Clock::at(std::time::Duration::from_secs(1_800_000_000));
        let revision = |backup_revision, revision_bump, revision_seen, floor| {
            let begin = BeginRestoreRequest {
                backup_revision,
                revision_bump,
                ..Default::default()
            };
            let request = RestoreRequest {
                revision_seen,
                ..Default::default()
            };
            continuing_revision(&request, &begin, floor, clock).ok()
        };
        let now = 9_593_280_000_000;
        assert_eq!(revision(50, 0, 0, 0), Some(now));
        assert_eq!(revision(50, 0, 0, now + 7), Some(now + 7));
        let with_16_digits = 1_799_000_000_000_000;
        assert!(revision(50, 0, with_16_digits, 0) > Some(with_16_digits));
        assert_eq!(revision(50, 1, 0, 0), Some(51));
        assert_eq!(revision(50, 1, 0, 900), Some(900));
        assert_eq!(revision(i64::MAX, 1, 0, 0), None);
        assert_eq!(revision(i64::MIN, 0, i64::MIN, 0), None);
    }
}

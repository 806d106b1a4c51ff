use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::*;
use crate::{LiveKeyspace, Saved};

/// Returns the accounts of a cluster in which `ann` has these roles, and the role `cards` may read these keys.
fn accounts(roles: &[&str], keys: &[&'static str]) -> BackupAccounts {
    let permission = |key: &&'static str| KeyspacePermission {
        keyspace: "shop".into(),
        perm: Some(Permission {
            key: (*key).into(),
            ..Default::default()
        }),
    };
    let ann = User {
        name: "ann".into(),
        roles: roles.iter().map(ToString::to_string).collect(),
        ..Default::default()
    };
    let cards = Role {
        name: "cards".into(),
        permissions: keys.iter().map(permission).collect(),
        rights: Vec::new(),
    };
    BackupAccounts {
        is_enabled: true,
        revision: 7,
        users: vec![ann],
        roles: vec![cards],
    }
}

fn added(saved: BackupAccounts, live: &Live, grant_existing: bool) -> Option<Vec<Addition>> {
    let backup = Backup {
        accounts: Some(saved),
        ..Backup::default()
    };
    let request = Request {
        users: Users::Only,
        grant_existing,
        ..Request::default()
    };
    let import = decide(&backup, live, &request, &mut Vec::new());
    Some(import.ok()?.additions)
}

fn cluster(accounts: BackupAccounts) -> Live {
    Live {
        accounts,
        ..Live::default()
    }
}

fn with_right() -> BackupAccounts {
    let mut saved = accounts(&[], &[]);
    saved.roles[0].rights.push(Right::BACKUP);
    saved
}

#[test]
fn an_existing_user_gains_nothing_without_the_flag() {
    for (saved, roles, is_gain) in [
        (accounts(&[ROOT], &[]), &[][..], true),
        (accounts(&[], &["a"]), &["cards"], true),
        (accounts(&[], &["a"]), &[], false),
        (with_right(), &["cards"], true),
        (with_right(), &[], false),
        (accounts(&["cards"], &[]), &[ROOT], false),
    ] {
        let live = cluster(accounts(roles, &[]));
        let with_flag = added(saved.clone(), &live, true).unwrap();
        assert!(matches!(with_flag[..], [Addition::Revision { .. }, _]));
        assert_eq!(added(saved, &live, false), (!is_gain).then_some(with_flag));
    }
}

#[test]
fn rights_need_their_feature() {
    let live = Live {
        lacks_rights: true,
        ..Live::default()
    };
    assert_eq!(added(with_right(), &live, true), None);
    assert!(added(accounts(&[], &[]), &live, true).is_some());
}

#[test]
fn the_revision_passes_the_backup_and_the_clock_if_anything_is_added() {
    for (now_ms, above) in [(1, 7), (900, 900)] {
        let live = Live {
            now_ms,
            ..Live::default()
        };
        let additions = added(with_right(), &live, false).unwrap();
        assert_eq!(additions[0], Addition::Revision { above });
    }
    assert_eq!(
        added(with_right(), &cluster(with_right()), false),
        Some(vec![])
    );
}

#[test]
fn a_role_of_etcd_keeps_all_that_its_permissions_allow() {
    let permission = |access: Type, key: &'static str, end: &'static str| KeyspacePermission {
        keyspace: "shop".into(),
        perm: Some(Permission {
            perm_type: access.into(),
            key: key.into(),
            range_end: end.into(),
        }),
    };
    let of_etcd = [
        permission(Type::Read, "app", ""),
        permission(Type::Read, "app", "apq"),
        permission(Type::Write, "app", "apq"),
        permission(Type::Read, "app", ""),
        permission(Type::Write, "", "\0"),
        permission(Type::Read, "", ""),
        permission(Type::Read, "z", "a"),
    ];
    let expected = [
        ("\0", "\0", Type::Write),
        ("app", "", Type::Read),
        ("app", "apq", Type::Readwrite),
    ];
    let expected = expected.map(|(key, end, it)| (("shop".into(), key.into(), end.into()), it));
    assert_eq!(merged(&of_etcd), Ranges::from(expected));
}

fn snapshot_of_shop() -> Backup {
    let mut backup = Backup {
        is_single_snapshot: true,
        ..Backup::default()
    };
    backup.keyspaces.push(Saved {
        target: "shop".into(),
        ..Saved::default()
    });
    backup.set_accounts(accounts(&["cards"], &["a"]));
    backup
}

/// Returns a cluster without users, whose keyspaces have these revisions.
fn open_cluster(revisions: &[(&str, i64)]) -> Live {
    let keyspace = |(name, revision): &(&str, i64)| {
        let keyspace = LiveKeyspace {
            revision: Some(*revision),
            ..LiveKeyspace::default()
        };
        ((*name).to_owned(), keyspace)
    };
    Live {
        has_always_been_open: true,
        keyspaces: revisions.iter().map(keyspace).collect(),
        ..Live::default()
    }
}

#[test]
fn the_snapshot_of_one_keyspace_brings_its_users_only_into_a_new_cluster() {
    let adds = |live: &Live| {
        let request = Request::default();
        let import = decide(&snapshot_of_shop(), live, &request, &mut Vec::new());
        Some(!import.ok()?.additions.is_empty())
    };
    assert_eq!(adds(&open_cluster(&[("default", 1)])), Some(true));
    assert_eq!(adds(&open_cluster(&[("shop", 9)])), Some(true));
    assert_eq!(adds(&open_cluster(&[("default", 9)])), None);
    let mut protected = open_cluster(&[("default", 1)]);
    (
        protected.has_always_been_open,
        protected.accounts.is_enabled,
    ) = (false, true);
    protected.accounts.revision = 3;
    assert_eq!(adds(&protected), Some(true));
    // The saved cluster has deleted `ann`, and has dropped the keyspace.
    protected.accounts.revision = 8;
    assert_eq!(adds(&protected), Some(false));
}

#[test]
fn a_cluster_without_authentication_gets_no_deleted_user_back() {
    let mut saved = accounts(&[], &[]);
    saved.is_enabled = false;
    let mut live = open_cluster(&[("default", 1)]);
    assert!(founds_cluster(&snapshot_of_shop(), &saved, &live));
    live.accounts.revision = saved.revision + 1;
    assert!(!founds_cluster(&snapshot_of_shop(), &saved, &live));
}

#[test]
fn protected_keys_end_up_open_only_with_the_flag() {
    let mut refusals = 0;
    for seed in 0..500 {
        let rng = &mut StdRng::seed_from_u64(seed);
        let mut backup = snapshot_of_shop();
        backup.is_single_snapshot = rng.random();
        backup.accounts = backup.accounts.filter(|_| rng.random());
        let mut live = open_cluster(&["default", "shop"].map(|it| (it, rng.random_range(1..3))));
        live.accounts.is_enabled = rng.random();
        live.accounts.revision = rng.random_range(0..14);
        live.has_always_been_open = !live.accounts.is_enabled && rng.random();
        let request = Request {
            keyspace: rng.random::<bool>().then(|| "shop".into()),
            name: rng.random::<bool>().then(|| "copy".into()),
            users: [Users::IfNew, Users::Also, Users::No][rng.random_range(0..3)],
            ..Request::default()
        };
        let may_be_open = request.users == Users::No;
        match decide(&backup, &live, &request, &mut Vec::new()) {
            Ok(import) => {
                let enables = import.additions.contains(&Addition::Enable);
                assert!(live.accounts.is_enabled || enables || may_be_open, "{seed}");
            }
            Err(Error::Refused(why)) => {
                assert!(!live.accounts.is_enabled && !may_be_open, "{seed}: {why}");
                refusals += 1;
            }
            Err(error) => assert!(backup.accounts.is_none(), "{seed}: {error}"),
        }
    }
    assert!(refusals > 0);
}

use std::collections::BTreeSet;

use super::{placement::Survival, rights::Access, *};
use crate::suite::operator::view::{Keyspace, Member, Placement};

/// Returns a view with these keyspaces. Each has a name, a group and keys. One whose name has a `-` is a kept copy.
fn view(keyspaces: &[(&str, u64, &[&str])]) -> View {
    let keyspace = |(name, group, keys): &(&str, u64, &[&str])| {
        let keyspace = Keyspace {
            group: *group,
            serves: true,
            kept_from: name.split_once('-').unwrap_or_default().0.to_owned(),
            keys: keys
                .iter()
                .map(|it| (it.to_string(), String::new()))
                .collect(),
            ..Keyspace::default()
        };
        (name.to_string(), keyspace)
    };
    View {
        keyspaces: keyspaces.iter().map(keyspace).collect(),
        last_restore: Some(1),
        ..View::default()
    }
}

/// Judges and applies a step. Returns the promises that it breaks.
fn play(model: &mut Model, intent: Intent, outcome: Outcome, views: [&View; 2]) -> Vec<Promise> {
    let step = Transition {
        intent: &intent,
        outcome,
        output: "",
        node: "",
        before: views[0],
        after: views[1],
        acknowledged: &BTreeMap::new(),
    };
    let broken = model.judge(&step).broken.into_keys().collect();
    model.apply(&step);
    broken
}

#[test]
fn only_a_command_with_that_purpose_may_take_a_write_back() {
    let views = [
        &view(&[("orders", 1, &["k/a"])]),
        &view(&[("orders", 1, &[])]),
    ];
    let delete = || Intent::Write("orders", vec![("k/a".to_owned(), None)]);
    let judge = |intent, outcome| play(&mut Model::default(), intent, outcome, views);
    assert_eq!(judge(Intent::Other, Outcome::Done), [Promise::WritesStay]);
    assert_eq!(judge(delete(), Outcome::Done), []);
    assert_eq!(judge(delete(), Outcome::Refused), [Promise::WholeResult]);

    let mut model = Model::default();
    assert_eq!(
        play(&mut model, delete(), Outcome::InDoubt, [views[0]; 2]),
        []
    );
    assert_eq!(play(&mut model, Intent::Other, Outcome::Done, views), []);
}

#[test]
fn an_undo_takes_a_keyspace_back_once() {
    let saved = view(&[("orders", 1, &["w/1"])]);
    let written = view(&[("orders", 1, &["w/1", "w/2"])]);
    let replaced = view(&[("orders", 2, &["w/1"]), ("orders-1", 1, &["w/1", "w/2"])]);
    let undone = view(&[
        ("orders", 3, &["w/1", "w/2", "w/3"]),
        ("orders-2", 2, &["w/1"]),
    ]);
    let undone_again = view(&[("orders", 4, &["w/1", "w/2"]), ("orders-3", 3, &["w/3"])]);
    let mut model = Model::default();
    let backup = Backup::of(&saved, None, &model.rights, "w/1".to_owned());
    model.backups.insert("nightly", backup);
    let restore = Intent::Restore(Restore {
        backup: "nightly",
        keyspace: None,
        new_name: None,
        replaces: true,
        users: None,
    });
    let done = Outcome::Done;
    let idle = play(&mut model.clone(), restore.clone(), done, [&written; 2]);
    assert_eq!(idle, [Promise::WholeResult]);
    assert_eq!(play(&mut model, restore, done, [&written, &replaced]), []);
    let undo = || Intent::Undo(None);
    assert_eq!(play(&mut model, undo(), done, [&replaced, &undone]), []);
    let again = play(&mut model, undo(), done, [&undone, &undone_again]);
    assert_eq!(again, [Promise::WritesStay]);
}

#[test]
fn a_right_ends_with_its_user_its_role_and_its_keyspace() {
    let (user, role) = ("ann".to_owned(), "shop".to_owned());
    let mut given = Rights::default();
    given.is_protected = true;
    given.add_token(user.clone(), "token".to_owned());
    given.grant(Fact::HasRole {
        user: user.clone(),
        role: role.clone(),
    });
    given.grant(Fact::Permission {
        role: role.clone(),
        keyspace: "orders".to_owned(),
    });
    let token = given.proofs().pop().unwrap();
    let reads_after = |change: &dyn Fn(&mut Rights)| {
        let mut rights = given.clone();
        change(&mut rights);
        rights.allows(&token, Access::Read, "orders")
    };
    assert!(reads_after(&|it| it.end_keyspace("sales")));
    assert!(!reads_after(&|it| it.end_keyspace("orders")));
    assert!(!reads_after(&|it| it.end(&Fact::User(user.clone()))));
    assert!(!reads_after(&|it| it.end(&Fact::Role(role.clone()))));
    assert!(!reads_after(&|it| it.end_passwords(&user)));
    assert!(!given.allows(&token, Access::Save, "orders"));
}

#[test]
fn survival_counts_working_voters_and_their_zones() {
    let survival = |zones: &[&str], down: &[&str]| {
        let member = |(id, zone): (u64, &&str)| Member {
            id,
            zone: zone.to_string(),
            peer_url: id.to_string(),
            ..Member::default()
        };
        let members: Vec<Member> = (1..).zip(zones).map(member).collect();
        let voters = members.iter().map(|it| it.id).collect();
        let placement = Placement {
            voters: BTreeMap::from([("orders".to_owned(), voters)]),
            members,
            is_settled: true,
        };
        let down: BTreeSet<String> = down.iter().map(|it| it.to_string()).collect();
        let found = Survival::of(&placement, "orders", &down).unwrap();
        (found.nodes, found.any_zone)
    };
    assert_eq!(survival(&["a", "b", "c"], &[]), (1, true));
    assert_eq!(survival(&["a", "a", "b"], &[]), (1, false));
    assert_eq!(survival(&["a", "b", "c"], &["3"]), (0, false));
    assert_eq!(survival(&["a", "b"], &["2"]), (-1, false));
}

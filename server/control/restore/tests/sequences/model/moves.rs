//! Draws changes of a cluster, and the flags of restores.

use holdfast_backup::archive::At;
use holdfast_restore::{Request, Users};
use rand::{
    RngExt,
    rngs::StdRng,
    seq::{IndexedRandom, IteratorRandom},
};

use super::{
    judge::Moment,
    system::{Change, Settings, State},
};

const KEYSPACES: [&str; 3] = ["default", "orders", "copy"];

fn one_of(rng: &mut StdRng, names: &[&str]) -> String {
    (*names.choose(rng).unwrap()).to_owned()
}

pub fn keyspace_of(rng: &mut StdRng, state: &State) -> String {
    state.keyspaces.keys().choose(rng).unwrap().clone()
}

pub fn change(rng: &mut StdRng, state: &State) -> Change {
    let (name, key) = (keyspace_of(rng, state), one_of(rng, &["a", "b", "c"]));
    let (user, role) = (
        one_of(rng, &["ann", "bob"]),
        one_of(rng, &["root", "audit"]),
    );
    let has_role = state.users.get(&user).is_some_and(|it| it.contains(&role));
    let present_key = state.keyspaces[&name].keys.keys().choose(rng).cloned();
    match (rng.random_range(0..100), present_key) {
        (0..15, Some(key)) => Change::Delete(name, key),
        (15..20, Some(_)) => Change::Compact(name),
        (20..30, _) if !state.keyspaces.contains_key("orders") => Change::Create("orders".into()),
        (30..42, _) => {
            let (owner, is_limited) = (one_of(rng, &["", "shop", "bank"]), rng.random());
            Change::Alter(name, Settings { owner, is_limited })
        }
        (42..48, _) if name != "default" => Change::Drop(name),
        (48..64, _) if has_role => Change::Revoke(user, role),
        (48..64, _) => Change::Grant(user, role),
        (64..67, _) => Change::Restart,
        _ => Change::Put(name, key, rng.random::<u32>().to_string()),
    }
}

/// Draws a request for a state that some cluster has had, most often `cluster` itself.
pub fn request(rng: &mut StdRng, moments: &[Moment], cluster: usize) -> Request {
    let recent = &moments[moments.len().saturating_sub(rng.random_range(1..40))..];
    let moment = recent.choose(rng).unwrap();
    let own = moment
        .clusters
        .get(cluster)
        .filter(|_| rng.random_bool(0.6));
    let meant = &own.or(moment.clusters.choose(rng)).unwrap().state;
    let keyspace = rng.random_bool(0.7).then(|| keyspace_of(rng, meant));
    let at = match (rng.random_range(0..10), &keyspace) {
        (0..3, _) => At::Latest,
        (3, Some(name)) => At::Revision(meant.keyspaces[name].revision),
        _ => At::Time(moment.time_ms),
    };
    let users = [Users::IfNew, Users::IfNew, Users::Also, Users::No];
    Request {
        name: (keyspace.is_some() && rng.random_bool(0.3)).then(|| one_of(rng, &KEYSPACES)),
        keyspace,
        at,
        history: Vec::from_iter(rng.random_bool(0.3).then(|| meant.id.clone())),
        allow_earlier: at != At::Latest && rng.random_bool(0.15),
        replace: rng.random_bool(0.8),
        no_undo: rng.random_bool(0.15),
        default_settings: rng.random_bool(0.2),
        lift_zones: rng.random_bool(0.15),
        users: *users.choose(rng).unwrap(),
        grant_existing: rng.random_bool(0.2),
        ..Request::default()
    }
}

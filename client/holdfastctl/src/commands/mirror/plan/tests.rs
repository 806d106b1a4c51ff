use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::*;

type Store = BTreeSet<Bytes>;

fn event(kind: EventType, key: &Bytes) -> Event {
    Event {
        r#type: kind.into(),
        kv: Some(KeyValue {
            key: key.clone(),
            ..Default::default()
        }),
        prev_kv: None,
    }
}

/// Runs a transaction as a server does. Returns its events, or `None` if it writes a key twice.
fn run(store: &Store, steps: &[Step]) -> Option<Vec<Event>> {
    let (mut store, mut events) = (store.clone(), Vec::new());
    for step in steps {
        match step {
            Step::Put(kv) => {
                let writes_it = |other: &&Step| match other {
                    Step::Put(other) => other.key == kv.key,
                    Step::Delete { first, last } => (first..=last).contains(&&kv.key),
                };
                if steps.iter().filter(writes_it).count() > 1 {
                    return None;
                }
                events.push(event(EventType::Put, &kv.key));
            }
            Step::Delete { first, last } => store.retain(|key| {
                let is_deleted = (first..=last).contains(&key);
                events.extend(is_deleted.then(|| event(EventType::Delete, key)));
                !is_deleted
            }),
        }
    }
    Some(events)
}

fn plan(store: &Store, events: &[Event]) -> Vec<Step> {
    let mut deletions = Deletions::of(events);
    store.iter().for_each(|key| deletions.note_present(key));
    deletions.join(steps(events))
}

fn random_step(rng: &mut StdRng) -> Step {
    let first: u8 = rng.random_range(0..40);
    let key = Bytes::from(vec![first]);
    if rng.random_bool(0.4) {
        return Step::Put(KeyValue {
            key,
            ..Default::default()
        });
    }
    Step::Delete {
        first: key,
        last: vec![first + rng.random_range(0..10)].into(),
    }
}

#[test]
fn a_plan_gives_the_events_of_its_revision_in_their_order() {
    let mut joined = 0;
    for seed in 0..2000 {
        let rng = &mut StdRng::seed_from_u64(seed);
        let keys = (0..50).filter(|_| rng.random_bool(0.7));
        let store: Store = keys.map(|key| vec![key].into()).collect();
        let original: Vec<Step> = (0..rng.random_range(1..6))
            .map(|_| random_step(rng))
            .collect();
        let Some(events) = run(&store, &original) else {
            continue;
        };
        let planned = plan(&store, &events);
        assert_eq!(run(&store, &planned).as_ref(), Some(&events), "seed {seed}");
        // A range delete is split only where an earlier delete in the transaction has already removed keys.
        assert!(planned.len() < 2 * original.len(), "seed {seed}");
        joined += usize::from(planned.len() < events.len());
    }
    assert!(joined > 500, "only {joined} plans have a range");
}

#[test]
fn a_range_ends_at_a_key_that_stays_or_is_created() {
    let key = |letter: char| Bytes::from(letter.to_string());
    let store: Store = "abcdeg".chars().map(key).collect();
    let mut events = Vec::from_iter("abdeg".chars().map(|it| event(EventType::Delete, &key(it))));
    events.push(event(EventType::Put, &key('f')));
    let range = |first, last| Step::Delete {
        first: key(first),
        last: key(last),
    };
    assert_eq!(
        plan(&store, &events)[..3],
        [range('a', 'b'), range('d', 'e'), range('g', 'g')]
    );
}

/// Collects the operations that are no transactions. Returns their count as a store computes it.
fn flatten(ops: Vec<RequestOp>, leaves: &mut Vec<RequestOp>) -> usize {
    let (own, mut enclosed) = (ops.len(), 0);
    for op in ops {
        match op.request {
            Some(Request::RequestTxn(txn)) => enclosed = enclosed.max(flatten(txn.success, leaves)),
            request => leaves.push(RequestOp { request }),
        }
    }
    own + enclosed
}

#[test]
fn nested_operations_keep_their_order_and_the_limit() {
    let requests = |ops: Vec<Op>| Vec::from_iter(ops.into_iter().map(Op::into_request));
    for seed in 0..200 {
        let mut rng = StdRng::seed_from_u64(seed);
        let ops_max: usize = rng.random_range(4..28);
        let count = rng.random_range(0..=(ops_max / 4).pow(4).max(ops_max));
        let ops: Vec<Op> = (0..count)
            .map(|key| Delete::new(key.to_string()).into())
            .collect();
        let mut leaves = Vec::new();
        let counted = flatten(requests(nest(ops.clone(), ops_max)), &mut leaves);
        assert!(counted <= ops_max, "seed {seed}: {counted} of {ops_max}");
        assert_eq!(leaves, requests(ops), "seed {seed}");
    }
}

use holdfast_proto::mvccpb::{Event, KeyValue};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::*;

fn request(request: RequestUnion) -> WatchRequest {
    let request_union = Some(request);
    WatchRequest { request_union }
}

fn create(watch_id: i64, start_revision: i64) -> WatchRequest {
    request(RequestUnion::CreateRequest(WatchCreateRequest {
        watch_id,
        start_revision,
        ..Default::default()
    }))
}

fn cancel(watch_id: i64) -> WatchRequest {
    request(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }))
}

fn response(watch_id: i64, revision: i64) -> WatchResponse {
    let header = ResponseHeader {
        revision,
        ..Default::default()
    };
    WatchResponse {
        header: Some(header),
        watch_id,
        ..Default::default()
    }
}

fn created(watch_id: i64, revision: i64) -> WatchResponse {
    WatchResponse {
        created: true,
        ..response(watch_id, revision)
    }
}

/// A node in which each revision has two events, with the versions 0 and 1. It sends them as two fragments.
#[derive(Default)]
struct Node {
    revision: i64,
    /// The next revision of each watch.
    watches: BTreeMap<i64, i64>,
    progress_requests: usize,
    unsent: VecDeque<WatchResponse>,
}

impl Node {
    fn handle(&mut self, request: WatchRequest) {
        match request.request_union.unwrap() {
            RequestUnion::CreateRequest(it) => {
                let next = Some(it.start_revision).filter(|it| *it != 0);
                self.watches
                    .insert(it.watch_id, next.unwrap_or(self.revision + 1));
                self.unsent.push_back(created(it.watch_id, self.revision));
            }
            RequestUnion::CancelRequest(it) => drop(self.watches.remove(&it.watch_id)),
            RequestUnion::ProgressRequest(_) => self.progress_requests += 1,
        }
    }

    fn catch_up(&mut self, revision: i64) {
        self.revision = revision;
        for (id, next) in &mut self.watches {
            for (mod_revision, version) in (*next..=revision).flat_map(|it| [(it, 0), (it, 1)]) {
                let kv = Some(KeyValue {
                    mod_revision,
                    version,
                    ..Default::default()
                });
                self.unsent.push_back(WatchResponse {
                    events: vec![Event {
                        kv,
                        ..Default::default()
                    }],
                    fragment: version == 0,
                    ..response(*id, mod_revision)
                });
            }
            *next = (*next).max(revision + 1);
        }
        for _ in 0..std::mem::take(&mut self.progress_requests) {
            self.unsent.push_back(response(NO_WATCH, revision));
        }
    }
}

#[test]
fn every_watch_gets_each_event_once_wherever_the_stream_breaks() {
    for seed in 0..300 {
        let mut rng = StdRng::seed_from_u64(seed);
        let (mut positions, mut node, mut revision) = (Positions::default(), Node::default(), 5);
        node.revision = revision;
        // The start revisions of the unanswered requests, and the next event of each watch.
        let (mut starts, mut expected) = (VecDeque::new(), BTreeMap::new());
        for step in 0..400 {
            let has_faults = step < 300;
            match rng.random_range(0..12) {
                0 if has_faults && positions.takes_requests() => {
                    starts.push_back(rng.random_range(0..3) * revision / 2);
                    positions.requested(create(0, *starts.back().unwrap()));
                }
                1 if has_faults && positions.takes_requests() => {
                    positions.requested(cancel(rng.random_range(0..30)))
                }
                2 if has_faults => {
                    node = Node::default();
                    node.revision = revision - rng.random_range(0..3);
                    positions.resume();
                }
                3 if has_faults => revision += 1,
                4 => positions.request_progress(),
                5..8 => positions.for_node.drain(..).for_each(|it| node.handle(it)),
                _ => node.catch_up(revision),
            }
            let count = if has_faults {
                rng.random_range(0..8)
            } else {
                usize::MAX
            };
            for response in node.unsent.drain(..count.min(node.unsent.len())) {
                positions.received(response).unwrap();
            }
            for response in positions.for_client.drain(..) {
                let id = response.watch_id;
                if response.created {
                    let start = starts.pop_front().filter(|it| *it != 0);
                    let start = start.unwrap_or(response.header.unwrap().revision + 1);
                    assert_eq!(expected.insert(id, (start, 0)), None, "seed {seed}");
                } else if response.canceled {
                    assert!(expected.remove(&id).is_some(), "seed {seed}");
                } else {
                    let kv = response.events[0].kv.as_ref().unwrap();
                    let next = (kv.mod_revision + kv.version, 1 - kv.version);
                    let wanted = expected.insert(id, next);
                    assert_eq!(wanted, Some((kv.mod_revision, kv.version)), "seed {seed}");
                }
            }
        }
        assert!(starts.is_empty(), "seed {seed}");
        assert!(
            expected.values().all(|next| *next == (revision + 1, 0)),
            "seed {seed}"
        );
    }
}

#[test]
fn ids_are_given_and_refused_as_a_node_does() {
    let mut positions = Positions::default();
    for request in [
        create(1, 0),
        create(0, 0),
        create(0, 0),
        create(1, 0),
        cancel(2),
    ] {
        positions.requested(request);
    }
    assert!(!positions.takes_requests());
    for node_id in 1..=4 {
        positions.received(created(node_id, 7)).unwrap();
    }
    let answers = positions
        .for_client
        .iter()
        .map(|it| (it.watch_id, it.canceled));
    let wanted = [(1, false), (0, false), (2, false), (-1, true), (2, true)];
    assert_eq!(Vec::from_iter(answers), wanted);
    assert_eq!(positions.for_node[4..], [cancel(4), cancel(3)]);
}

#[test]
fn progress_moves_an_idle_watch_and_reaches_only_a_client_that_asked() {
    let mut positions = Positions::default();
    positions.requested(create(0, 0));
    positions.received(created(1, 7)).unwrap();
    positions.for_client.clear();
    positions.request_progress();
    positions.received(response(NO_WATCH, 20)).unwrap();
    positions.received(response(1, 19)).unwrap();
    assert_eq!(positions.for_client, []);

    let progress = request(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    positions.requested(progress.clone());
    positions.resume();
    assert_eq!(positions.for_node, [create(1, 21), progress]);
    positions.received(created(1, 22)).unwrap();
    positions.received(response(NO_WATCH, 22)).unwrap();
    assert_eq!(positions.for_client, [response(NO_WATCH, 22)]);
}

#[test]
fn a_progress_request_that_the_node_ignores_takes_no_later_response() {
    let mut positions = Positions::default();
    let progress = request(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    for request in [create(0, 0), progress.clone(), create(0, 0), progress] {
        positions.requested(request);
    }
    positions.request_progress();
    let mut refusal = created(NO_WATCH, 7);
    refusal.canceled = true;
    positions.received(refusal).unwrap();
    positions.received(created(2, 7)).unwrap();
    positions.for_client.clear();
    for revision in [8, 9] {
        positions.received(response(NO_WATCH, revision)).unwrap();
    }
    assert_eq!(positions.for_client, [response(NO_WATCH, 8)]);
}

#[test]
fn a_watch_that_the_next_node_refuses_ends_the_stream() {
    let mut positions = Positions::default();
    positions.requested(create(0, 0));
    positions.received(created(1, 7)).unwrap();
    positions.resume();
    let mut refusal = created(NO_WATCH, 7);
    refusal.canceled = true;
    let status = positions.received(refusal).unwrap_err();
    assert_eq!(status.code(), tonic::Code::Unavailable);
}

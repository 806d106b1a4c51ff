//! Tests the watch, lease and lock checkers with small correct histories, and with variants that have one mistake.

mod election;
mod lease;
mod lock;
mod watch;

use std::time::Duration;

use crate::{
    checker::{Finding, Verdict},
    history::{
        ClientEvent, Data, Event, FaultEvent, History, Kind, Op, Phase, Reply, What,
        call::{Answer, Call},
    },
    run::judge::judge,
};

/// Builds a test history. Each operation has its own process. Times are in milliseconds.
#[derive(Clone, Default)]
struct Script {
    events: Vec<(u64, What)>,
    now: u64,
    /// The extra duration of each operation, in milliseconds. Every operation takes at least one millisecond.
    latency: u64,
}

impl Script {
    fn at(&mut self, now: u64) -> &mut Self {
        self.now = now;
        self
    }

    fn record(&mut self, op: Op, kind: Kind, reply: Option<Reply>, error: Option<&str>) {
        let invocation = ClientEvent::new(self.events.len() as u64, Kind::Invoke, op, None);
        let completion = ClientEvent {
            kind,
            reply,
            error: error.map(str::to_owned),
            ..invocation.clone()
        };
        self.events.push((self.now, What::Client(invocation)));
        self.now += 1 + self.latency;
        self.events.push((self.now, What::Client(completion)));
        self.now += 1;
    }

    fn ok(&mut self, call: Call, revision: i64, data: Data) {
        let reply = Some(Reply { revision, data });
        self.record(Op::Coordinate(call), Kind::Ok, reply, None);
    }

    fn answer(&mut self, call: Call, revision: i64, answer: Answer) {
        self.ok(call, revision, Data::Call(answer));
    }

    fn fail(&mut self, call: Call, error: &str) {
        self.record(Op::Coordinate(call), Kind::Fail, None, Some(error));
    }

    fn info(&mut self, call: Call) {
        self.record(Op::Coordinate(call), Kind::Info, None, Some("timeout"));
    }

    fn fault(&mut self, nemesis: &str, phase: Phase) {
        let fault = FaultEvent::new(nemesis, 1, phase, &[]);
        self.events.push((self.now, What::Fault(fault)));
        self.now += 1;
    }

    /// Returns the history, and asserts that its events survive a round trip through JSON.
    fn history(&self) -> History {
        let mut events = self.events.clone();
        events.sort_by_key(|(millis, _)| *millis);
        let events = (0..).zip(events).map(|(index, (millis, what))| {
            let time = millis * 1_000_000;
            let event = Event { index, time, what };
            let read: Event = serde_json::from_value(serde_json::json!(event)).unwrap();
            assert_eq!(read, event);
            read
        });
        History {
            events: events.collect(),
        }
    }

    fn finding(&self, checker: &str) -> Finding {
        let mut findings = judge(&self.history(), None, Duration::from_secs(60)).into_iter();
        findings.find(|finding| finding.checker == checker).unwrap()
    }

    #[track_caller]
    fn is(&self, checker: &str, verdict: Verdict) {
        let finding = self.finding(checker);
        assert_eq!(finding.verdict, verdict, "{finding:#?}");
    }

    /// Asserts that the checker finds these anomalies and no others.
    #[track_caller]
    fn shows(&self, checker: &str, names: &[&str]) {
        let finding = self.finding(checker);
        let found = finding.anomalies.iter().map(|anomaly| &anomaly.name);
        let mut found: Vec<&String> = found.collect();
        found.sort();
        assert_eq!(found, names, "{finding:#?}");
        for anomaly in &finding.anomalies {
            assert!(anomaly.events.len() >= 2, "{anomaly:#?}");
            for event in &anomaly.events {
                let named = anomaly.explanation.contains(&format!("#{event},"));
                assert!(named, "{anomaly:#?}");
            }
        }
    }
}

#[test]
fn the_replay_counts_the_revisions_of_a_lease_and_no_more() {
    for (last, verdict) in [(5, Verdict::Valid), (6, Verdict::Invalid)] {
        let mut script = Script::default();
        let write = |script: &mut Script, revision| {
            let (key, value, data) = (1, revision, Data::None);
            let reply = Some(Reply { revision, data });
            script.record(Op::Write { key, value }, Kind::Ok, reply, None);
        };
        let grant = |lease| Call::Grant { lease, lock: None };
        write(&mut script, 2);
        script.answer(grant(1), 2, Answer::Ttl(2));
        script.ok(Call::Attach { lease: 1 }, 3, Data::None);
        script.answer(Call::KeepAlive { lease: 1 }, 3, Answer::Ttl(2));
        script.info(grant(2));
        script.fail(Call::Probe, "no leader");
        write(&mut script, last);
        script.is("revision", verdict);
    }
}

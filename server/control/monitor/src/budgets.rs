//! Error budgets: how many requests of a keyspace may fail or be slow, and how many did.
//!
//! Each node writes its counts of the day to one record. A budget is the sum of the records of the last days, so it
//! survives restarts and lost nodes. Nodes write only for keyspaces that have an objective.

use std::{
    collections::{BTreeMap, HashMap},
    sync::atomic::Ordering::Relaxed,
    time::Instant,
};

use holdfast_consensus::raft::GroupId;
use holdfast_keyspace::{ChangeError, events::wall_clock_ms, placement_spec::MILLION};
use holdfast_proto::{
    registry::{DayOfRequests, KeyspaceRequests, Tally},
    v1::{Budget, BudgetsResponse, Keyspace},
};
use parking_lot::Mutex;

use crate::{
    Monitor, MonitorError, limits,
    records::REQUESTS,
    traffic::{Sample, add},
};

const MINUTE_MS: u64 = 60_000;
const DAY_MS: u64 = 24 * 60 * MINUTE_MS;

/// The key of an error budget: a group and its latency threshold in ms. A new threshold starts a new latency budget.
type Account = (GroupId, u64);
type Tallies = BTreeMap<Account, Tally>;

/// This node's request counts for error budgets.
#[derive(Default)]
pub(crate) struct Ledger(Mutex<Counted>);

#[derive(Default)]
struct Counted {
    /// The request counts that are not yet in the day's record.
    pending: Tallies,
    /// The request counts of the last hour, by minute since the Unix epoch.
    minutes: BTreeMap<u64, Tallies>,
}

impl Ledger {
    pub fn add(&self, samples: &[Sample]) {
        let minute = wall_clock_ms() / MINUTE_MS;
        let Counted { pending, minutes } = &mut *self.0.lock();
        for Sample { meter, counts } in samples {
            let account = (meter.group, meter.within_ms.load(Relaxed));
            for tallies in [&mut *pending, minutes.entry(minute).or_default()] {
                add(tallies.entry(account).or_default(), &counts.tally);
            }
        }
        // Keep only the last hour. The task that stores the counts also trims them, but may stall without a quorum.
        if minutes.len() > 60 {
            minutes.pop_first();
        }
    }

    /// Moves the pending request counts of the wanted groups into `record`. Also updates the record's counts for the
    /// last hour and the last five minutes.
    fn post(&self, record: &mut DayOfRequests, now_ms: u64, is_wanted: impl Fn(GroupId) -> bool) {
        let minute = now_ms / MINUTE_MS;
        let Counted { pending, minutes } = &mut *self.0.lock();
        minutes.retain(|at, _| *at <= minute && at + 60 > minute);
        minutes
            .values_mut()
            .for_each(|it| it.retain(|(group, _), _| is_wanted(*group)));
        let entries = record.keyspaces.iter();
        let days = entries.map(|it| ((it.group_id, it.within_ms), it.day.unwrap_or_default()));
        let mut days: Tallies = days.collect();
        for (account, tally) in std::mem::take(pending) {
            add(days.entry(account).or_default(), &tally);
        }
        // Shortly after midnight, a keyspace may have requests in the last hour but none on the new day.
        for account in minutes.values().flat_map(BTreeMap::keys) {
            days.entry(*account).or_default();
        }
        days.retain(|(group, _), _| is_wanted(*group));
        let last = |count: u64, account: Account| {
            let mut sum = Tally::default();
            let recent = minutes.range(minute.saturating_sub(count - 1)..);
            (recent.filter_map(|(_, it)| it.get(&account))).for_each(|it| add(&mut sum, it));
            Some(sum)
        };
        let entries = days.into_iter().map(|(account, day)| KeyspaceRequests {
            group_id: account.0,
            within_ms: account.1,
            day: Some(day),
            hour: last(60, account),
            five_minutes: last(5, account),
        });
        record.keyspaces = entries.collect();
    }
}

/// The copies that a restore loads or keeps have the settings of their keyspace, but no application depends on them.
fn has_objective(keyspace: &Keyspace) -> bool {
    let settings = keyspace
        .settings
        .as_ref()
        .filter(|_| keyspace.is_backed_up());
    settings.is_some_and(|it| it.availability_ppm > 0 || it.latency.is_some())
}

/// This node's request counts of one day, and the version of them that was last written.
struct Today {
    day: u64,
    record: DayOfRequests,
    written: Vec<KeyspaceRequests>,
}

impl Monitor {
    pub(crate) async fn write_tallies(&self) {
        let mut today = None;
        loop {
            tokio::time::sleep(limits::TALLY_INTERVAL).await;
            if let Err(error) = self.write_tally(&mut today).await {
                tracing::debug!(%error, "the counts of requests are not written yet");
            }
        }
    }

    async fn write_tally(&self, today: &mut Option<Today>) -> Result<(), ChangeError> {
        let registry = &self.sources.registry;
        let contents = registry.known().ok_or(ChangeError::NotRunning)?;
        let wanted = contents.keyspaces.values().filter(|it| has_objective(it));
        let mut wanted: Vec<GroupId> = wanted.map(|it| it.group_id).collect();
        wanted.sort_unstable();
        if wanted.is_empty() {
            *self.ledger.0.lock() = Counted::default();
            return Ok(());
        }
        let (now_ms, deadline) = (wall_clock_ms(), Instant::now() + limits::WRITE_WAIT_MAX);
        let day = now_ms / DAY_MS;
        let name = format!("{day:06}-{}", self.sources.node);
        let today = match today {
            Some(today) if today.day == day => today,
            _ => {
                // Continue from the stored counts, because this node may have counted requests today before a restart.
                let record = REQUESTS.get(registry, &name, deadline).await?;
                let written = record.keyspaces.clone();
                today.insert(Today {
                    day,
                    record,
                    written,
                })
            }
        };
        let record = &mut today.record;
        (self.ledger).post(record, now_ms, |it| wanted.binary_search(&it).is_ok());
        if record.keyspaces != today.written {
            (record.node_id, record.written_at_ms) = (self.sources.node, now_ms);
            REQUESTS.put(registry, &name, record, deadline).await?;
            today.written.clone_from(&record.keyspaces);
        }
        Ok(())
    }

    /// Computes the error budgets of all keyspaces from the local replica of `system`.
    pub fn budgets(&self) -> Result<BudgetsResponse, MonitorError> {
        let registry = &self.sources.registry;
        let contents = registry.known().ok_or(ChangeError::NotRunning)?;
        let now_ms = wall_clock_ms();
        let first_day = (now_ms / DAY_MS).saturating_sub(u64::from(limits::BUDGET_DAYS) - 1);
        let sums = sum(
            &REQUESTS.list(registry, &format!("{first_day:06}"))?,
            now_ms,
        );
        let keyspaces = contents.keyspaces.values().filter(|it| has_objective(it));
        Ok(BudgetsResponse {
            budgets: keyspaces.flat_map(|it| budgets(it, &sums)).collect(),
            days: limits::BUDGET_DAYS,
        })
    }
}

/// For each account, the request counts of all days, of the last hour, and of the last five minutes.
type Sums = BTreeMap<Account, [Tally; 3]>;

/// Sums the request counts of all nodes. `records` must be sorted by day.
fn sum(records: &[DayOfRequests], now_ms: u64) -> Sums {
    let latest = records.iter().map(|it| (it.node_id, it.written_at_ms));
    let latest: HashMap<_, _> = latest.collect();
    let mut sums = Sums::new();
    for record in records {
        let is_within = |minutes: u64| {
            latest[&record.node_id] == record.written_at_ms
                && record.written_at_ms + minutes * MINUTE_MS > now_ms
        };
        for entry in &record.keyspaces {
            let tallies = [
                entry.day,
                entry.hour.filter(|_| is_within(60)),
                entry.five_minutes.filter(|_| is_within(5)),
            ];
            let sums = sums.entry((entry.group_id, entry.within_ms)).or_default();
            for (sum, tally) in sums.iter_mut().zip(tallies) {
                add(sum, &tally.unwrap_or_default());
            }
        }
    }
    sums
}

fn budgets(keyspace: &Keyspace, sums: &Sums) -> Vec<Budget> {
    let Some(settings) = &keyspace.settings else {
        return Vec::new();
    };
    let budget = |objective: &str, target_ppm: u32, counts: [(u64, u64); 3]| {
        let allowed = |requests: u64| {
            let bad_ppm = f64::from(MILLION.saturating_sub(target_ppm));
            requests.max(1) as f64 * bad_ppm / f64::from(MILLION)
        };
        let [(requests, bad_requests), hour, five_minutes] = counts;
        let burn_rate = |(requests, bad): (u64, u64)| bad as f64 / allowed(requests);
        let size = allowed(requests).max(limits::BUDGET_BAD_REQUESTS_MIN.into());
        Budget {
            keyspace: keyspace.name.clone(),
            owner: settings.owner.clone(),
            objective: objective.to_owned(),
            target_ppm,
            within_ms: 0,
            requests,
            bad_requests,
            allowed_bad_requests: size as u64,
            remaining: 1.0 - bad_requests as f64 / size,
            burn_rate_1h: burn_rate(hour),
            burn_rate_5m: burn_rate(five_minutes),
            is_spent: bad_requests as f64 >= size,
        }
    };
    let (group, mut budgets) = (keyspace.group_id, Vec::new());
    if settings.availability_ppm > 0 {
        let mut all = [Tally::default(); 3];
        for (_, tallies) in sums.range((group, 0)..=(group, u64::MAX)) {
            all.iter_mut()
                .zip(tallies)
                .for_each(|(sum, it)| add(sum, it));
        }
        let counts = all.map(|it| (it.good + it.slow + it.failed, it.failed));
        budgets.push(budget("availability", settings.availability_ppm, counts));
    }
    if let Some(latency) = settings.latency {
        let tallies = sums.get(&(group, latency.within_ms)).copied();
        let counts = (tallies.unwrap_or_default()).map(|it| (it.good + it.slow, it.slow));
        budgets.push(Budget {
            within_ms: latency.within_ms,
            ..budget("latency", latency.target_ppm, counts)
        });
    }
    budgets
}

#[cfg(test)]
mod tests {
    use holdfast_proto::v1::{KeyspaceSettings, LatencyObjective};

    use super::*;

    const NOW_MS: u64 = 100 * DAY_MS;

    fn tally(good: u64, slow: u64, failed: u64) -> Tally {
        Tally { good, slow, failed }
    }

    fn record(node_id: u64, minutes_ago: u64, within_ms: u64, tally: Tally) -> DayOfRequests {
        DayOfRequests {
            node_id,
            written_at_ms: NOW_MS - minutes_ago * MINUTE_MS,
            keyspaces: vec![KeyspaceRequests {
                group_id: 7,
                within_ms,
                day: Some(tally),
                hour: Some(tally),
                five_minutes: Some(tally),
            }],
        }
    }

    /// Computes the budgets for two objectives: 99% availability, and 90% of requests within 50 ms.
    fn budgets_of(records: &[DayOfRequests]) -> Vec<Budget> {
        let keyspace = Keyspace {
            group_id: 7,
            settings: Some(KeyspaceSettings {
                availability_ppm: 990_000,
                latency: Some(LatencyObjective {
                    target_ppm: 900_000,
                    within_ms: 50,
                }),
                ..Default::default()
            }),
            ..Default::default()
        };
        budgets(&keyspace, &sum(records, NOW_MS))
    }

    #[test]
    fn the_copies_of_a_restore_have_no_objective() {
        let mut serving = Keyspace::default();
        serving.settings.get_or_insert_default().availability_ppm = 999_000;
        let kept = Keyspace {
            kept_from: "orders".into(),
            ..serving.clone()
        };
        let staged = Keyspace {
            is_staged: true,
            ..serving.clone()
        };
        assert_eq!(
            [&serving, &kept, &staged].map(has_objective),
            [true, false, false]
        );
    }

    #[test]
    fn a_budget_counts_all_nodes_and_a_burn_rate_only_recent_records() {
        let lost_node = record(1, 30, 50, tally(99_500, 0, 500));
        let availability = &budgets_of(&[lost_node, record(2, 0, 50, tally(100_000, 0, 0))])[0];
        assert_eq!(
            (availability.requests, availability.bad_requests),
            (200_000, 500)
        );
        assert_eq!(availability.remaining, 0.75);
        assert_eq!(availability.burn_rate_1h, 0.25);
        assert_eq!(availability.burn_rate_5m, 0.0);
    }

    #[test]
    fn a_few_failures_do_not_spend_the_budget_of_a_new_keyspace() {
        let budget =
            |good, failed| budgets_of(&[record(1, 0, 50, tally(good, 0, failed))]).remove(0);
        let new = budget(1_000, 25);
        assert_eq!((new.remaining, new.is_spent), (0.75, false));
        assert_eq!(new.allowed_bad_requests, 100);
        assert!(budget(1_000, 100).is_spent);
    }

    #[test]
    fn the_minutes_before_midnight_are_counted_once() {
        let yesterday = record(1, 1, 50, tally(90, 0, 10));
        let availability = &budgets_of(&[yesterday, record(1, 0, 50, tally(99, 0, 1))])[0];
        assert_eq!(availability.burn_rate_5m, 1.0);
    }

    #[test]
    fn a_new_limit_begins_a_new_latency_budget() {
        let mut records = vec![record(1, 0, 1, tally(0, 100, 0))];
        let budgets = budgets_of(&records);
        assert_eq!((budgets[0].requests, budgets[1].requests), (100, 0));
        assert_eq!((budgets[1].remaining, budgets[1].is_spent), (1.0, false));
        records.push(record(2, 0, 50, tally(900, 100, 0)));
        assert!(budgets_of(&records)[1].is_spent);
    }

    #[test]
    fn a_restarted_node_adds_to_its_record_and_old_minutes_leave_it() {
        let ledger = Ledger::default();
        let counted = Tallies::from([((7, 50), tally(5, 0, 1)), ((8, 0), tally(1, 0, 0))]);
        *ledger.0.lock() = Counted {
            pending: counted.clone(),
            minutes: BTreeMap::from([(NOW_MS / MINUTE_MS, counted)]),
        };
        let mut record = record(1, 0, 50, tally(10, 0, 0));
        for (minutes, hour, five_minutes) in [(0, 1, 1), (5, 1, 0), (60, 0, 0)] {
            ledger.post(&mut record, NOW_MS + minutes * MINUTE_MS, |it| it == 7);
            let [entry] = record.keyspaces[..] else {
                panic!("{record:?}");
            };
            assert_eq!(entry.day, Some(tally(15, 0, 1)));
            assert_eq!(entry.hour.unwrap().failed, hour);
            assert_eq!(entry.five_minutes.unwrap().failed, five_minutes);
        }
    }
}

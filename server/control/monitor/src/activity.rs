//! The request load of the last few seconds. Each node reports its own load, and the queried node sums the reports.

use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    time::Instant,
};

use holdfast_archiver::Archived;
use holdfast_consensus::raft::GroupId;
use holdfast_keyspace::{Keyspaces, SYSTEM_GROUP};
use holdfast_proto::{
    peer::ActivityQuery,
    v1::{ActivityResponse, BackupState, KeyspaceActivity, KeyspaceState, Load, NodeActivity},
};
use parking_lot::Mutex;

use crate::{
    Monitor,
    disk::Usage,
    limits,
    traffic::{Counts, Sample},
};

/// The request counts that this node sampled in the last few seconds.
#[derive(Default)]
pub(crate) struct Recent {
    ticks: Mutex<VecDeque<Tick>>,
}

struct Tick {
    at: Instant,
    samples: Vec<Sample>,
    /// The number and the total seconds of all syncs of the log so far.
    syncs: (u64, f64),
}

/// The request counts and the mean log sync time, over the samples of the last [`limits::LOAD_WINDOW`].
#[derive(Default)]
struct Window {
    seconds: f64,
    counts: HashMap<GroupId, Counts>,
    sync_us: u64,
}

impl Recent {
    pub fn add(&self, samples: Vec<Sample>, keyspaces: &Keyspaces) {
        let system = keyspaces.by_id(SYSTEM_GROUP);
        let syncs = system.map(|group| group.log().sync_durations().totals());
        let (at, syncs) = (Instant::now(), syncs.unwrap_or_default());
        let mut ticks = self.ticks.lock();
        ticks.retain(|tick| at - tick.at <= limits::LOAD_WINDOW);
        ticks.push_back(Tick { at, samples, syncs });
    }

    fn window(&self) -> Window {
        let ticks = self.ticks.lock();
        let (Some(first), Some(last)) = (ticks.front(), ticks.back()) else {
            return Window::default();
        };
        let mut counts = HashMap::<GroupId, Counts>::new();
        // Skip the first sampling tick, because its requests happened before the load window began.
        for sample in ticks.iter().skip(1).flat_map(|tick| &tick.samples) {
            let sum = counts.entry(sample.meter.group).or_default();
            sum.add(&sample.counts);
        }
        let syncs = last.syncs.0.saturating_sub(first.syncs.0).max(1);
        Window {
            seconds: (last.at - first.at).as_secs_f64(),
            counts,
            sync_us: ((last.syncs.1 - first.syncs.1) * 1e6) as u64 / syncs,
        }
    }
}

fn add_load(sum: &mut Load, load: &Load) {
    let mean = |rate: fn(&Load) -> f64, mean_us: fn(&Load) -> u64| {
        let busy_us = mean_us(sum) as f64 * rate(sum) + mean_us(load) as f64 * rate(load);
        (busy_us / (rate(sum) + rate(load))) as u64
    };
    *sum = Load {
        reads_per_second: sum.reads_per_second + load.reads_per_second,
        writes_per_second: sum.writes_per_second + load.writes_per_second,
        failures_per_second: sum.failures_per_second + load.failures_per_second,
        mean_us: mean(
            |it| it.reads_per_second + it.writes_per_second,
            |it| it.mean_us,
        ),
        longest_us: sum.longest_us.max(load.longest_us),
        read_mean_us: mean(|it| it.reads_per_second, |it| it.read_mean_us),
        write_mean_us: mean(|it| it.writes_per_second, |it| it.write_mean_us),
    };
}

fn backup_state(archived: &Archived) -> BackupState {
    BackupState {
        revision: archived.revision,
        lag_ms: archived.lag.as_millis() as u64,
        written_at_ms: archived.written_at_ms,
        is_behind: archived.is_behind,
        error: archived.error.clone().unwrap_or_default(),
        history: archived.history.clone(),
        verified_at_ms: archived.verified_at_ms,
        verified_revision: archived.verified_revision,
        is_unverified: archived.is_unverified,
        is_scheduled: archived.is_scheduled,
    }
}

impl Monitor {
    /// Returns the load of this node with the details that the query asks for. The default is the load of each
    /// keyspace.
    pub async fn own_activity(&self, query: &ActivityQuery) -> NodeActivity {
        if let Some(request) = &query.history {
            return NodeActivity {
                has_answered: true,
                points: self.own_series(request),
                ..Default::default()
            };
        }
        let window = self.recent.window();
        let mut all = Counts::default();
        window.counts.values().for_each(|counts| all.add(counts));
        let mut activity = NodeActivity {
            has_answered: true,
            load: all.load(window.seconds),
            sync_us: window.sync_us,
            connection_count: self.clients.count() as u64,
            writes_backups: self.sources.backups.failures().is_some(),
            ..Default::default()
        };
        if query.of_clients {
            activity.connections = self.clients.busiest(&self.traffic.meters());
        } else if query.of_client_groups {
            activity.client_groups = self.clients.groups(&self.traffic.meters());
            let points = query
                .points_after_ms
                .map(|after_ms| self.series.after(after_ms));
            activity.points = points.unwrap_or_default();
        } else {
            let usage = self.disk_usage().await;
            (activity.data_bytes, activity.free_bytes) = (usage.data_bytes(), usage.free_bytes);
            activity.keyspaces = self.own_keyspaces(&window, &usage);
            activity.loading_keyspaces = self.sources.backups.loading_keyspaces(self.sources.node);
        }
        activity
    }

    fn own_keyspaces(&self, window: &Window, usage: &Usage) -> Vec<KeyspaceActivity> {
        let mut states = self.led_keyspaces(usage);
        let watch_streams = self.clients.watch_streams_by_group();
        let meters = self.traffic.meters();
        let all = meters.iter().map(|meter| KeyspaceActivity {
            name: meter.keyspace.clone(),
            settings: None,
            load: (window.counts.get(&meter.group)).and_then(|it| it.load(window.seconds)),
            watch_streams: watch_streams.get(&meter.group).copied().unwrap_or(0),
            state: states.remove(&meter.group),
            kept_until_ms: 0,
        });
        let is_active =
            |it: &KeyspaceActivity| it.load.is_some() || it.state.is_some() || it.watch_streams > 0;
        all.filter(is_active).collect()
    }

    fn led_keyspaces(&self, usage: &Usage) -> HashMap<GroupId, KeyspaceState> {
        let mut led = self.sources.keyspaces.served();
        led.retain(|group| group.reads().proven_leader() == Some(self.sources.node));
        let archived = self.sources.backups.archived();
        let archived: HashMap<_, _> = archived.iter().map(|it| (&*it.keyspace, it)).collect();
        let states = led.iter().map(|group| {
            let state = KeyspaceState {
                revision: self.sources.registry.written_revision(group),
                bytes: usage.bytes_of(group.id()),
                leases: group.leases().lease_count().unwrap_or(0) as u64,
                backup: archived.get(group.keyspace()).copied().map(backup_state),
            };
            (group.id(), state)
        });
        states.collect()
    }

    /// Sums the load reports of all nodes by keyspace.
    pub fn cluster_activity(&self, mut nodes: Vec<NodeActivity>) -> ActivityResponse {
        let contents = self.sources.registry.known().unwrap_or_default();
        let serving = contents.keyspaces.iter().filter(|(_, it)| !it.is_staged);
        let sums = serving.map(|(name, keyspace)| {
            let sum = KeyspaceActivity {
                name: name.clone(),
                settings: keyspace.settings.clone(),
                kept_until_ms: keyspace.kept_until_ms,
                ..Default::default()
            };
            (name.as_str(), sum)
        });
        let mut sums: BTreeMap<_, _> = sums.collect();
        for part in nodes.iter_mut().flat_map(|it| it.keyspaces.drain(..)) {
            let Some(sum) = sums.get_mut(part.name.as_str()) else {
                continue;
            };
            if let Some(load) = &part.load {
                add_load(sum.load.get_or_insert_default(), load);
            }
            sum.watch_streams += part.watch_streams;
            sum.state = part.state.or(sum.state.take());
        }
        ActivityResponse {
            nodes,
            keyspaces: sums.into_values().collect(),
            restores: self.sources.backups.unfinished_restores(),
        }
    }
}

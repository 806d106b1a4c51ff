//! The metrics of members, keyspaces and objectives. The alerts in `deploy/monitoring` use them.

use std::collections::BTreeSet;

use holdfast_detector::State;
use holdfast_keyspace::placement_spec::MILLION;
use prometheus::{CounterVec, GaugeVec, Opts, core::Collector, proto::MetricFamily};

use crate::Monitor;

const VALID: &str = "names and labels of metrics are constant and valid";

fn gauges(name: &str, help: &str, labels: &[&str]) -> GaugeVec {
    GaugeVec::new(Opts::new(format!("holdfast_{name}"), help), labels).expect(VALID)
}

fn collect<const N: usize>(gauges: [GaugeVec; N]) -> Vec<MetricFamily> {
    gauges.iter().flat_map(Collector::collect).collect()
}

impl Monitor {
    /// Returns the Prometheus metrics of members, keyspaces, requests and objectives. May block on the disk.
    pub fn metrics(&self) -> Vec<MetricFamily> {
        let reports = self.sources.reporter.report().into_iter();
        let up = reports.filter(|it| matches!(it.state, State::Alive | State::Sick(_)));
        let up: BTreeSet<u64> = up.map(|it| it.node).collect();
        let mut families = self.member_metrics(&up);
        families.extend(self.keyspace_metrics(&up));
        families.extend(self.request_metrics());
        families.extend(self.objective_metrics());
        families
    }

    fn member_metrics(&self, up: &BTreeSet<u64>) -> Vec<MetricFamily> {
        let help = "1 for each member from which this node receives heartbeats.";
        let members = gauges("member_up", help, &["member", "member_zone"]);
        let roster = self.sources.registry.members.now();
        for member in roster.nodes() {
            let labels = [&member.name, &member.zone];
            (members.with_label_values(&labels)).set(up.contains(&member.id).into());
        }
        collect([members])
    }

    fn keyspace_metrics(&self, up: &BTreeSet<u64>) -> Vec<MetricFamily> {
        let help = "Always 1. The labels describe the keyspace.";
        let info = gauges("keyspace_info", help, &["keyspace", "owner"]);
        let voters = gauges("keyspace_voters", "Voters.", &["keyspace"]);
        let help = "Voters from which this node receives heartbeats.";
        let voters_up = gauges("keyspace_voters_up", help, &["keyspace"]);
        let contents = self.sources.registry.known().unwrap_or_default();
        for (name, keyspace) in &contents.keyspaces {
            let owner = keyspace.settings.as_ref().map_or("", |it| &it.owner);
            info.with_label_values(&[name.as_str(), owner]).set(1.0);
            let all = &keyspace.voters;
            voters.with_label_values(&[name]).set(all.len() as f64);
            let heard = all.iter().filter(|id| up.contains(id)).count();
            voters_up.with_label_values(&[name]).set(heard as f64);
        }
        collect([info, voters, voters_up])
    }

    fn request_metrics(&self) -> Vec<MetricFamily> {
        let help = "KV requests that clients sent to this node.";
        let options = Opts::new("holdfast_keyspace_requests_total", help);
        let requests = CounterVec::new(options, &["keyspace", "result"]).expect(VALID);
        for meter in self.traffic.meters() {
            let total = *meter.total.lock();
            for (result, count) in [
                ("good", total.tally.good),
                ("slow", total.tally.slow),
                ("failed", total.tally.failed),
                ("refused", total.refused),
            ] {
                let counter = requests.with_label_values(&[&*meter.keyspace, result]);
                counter.inc_by(count as f64);
            }
        }
        requests.collect()
    }

    fn objective_metrics(&self) -> Vec<MetricFamily> {
        let labels = ["keyspace", "objective", "window"];
        let help = "The share of requests that must be good.";
        let target = gauges("objective_target", help, &labels[..2]);
        let help = "The share of the cluster's error budget that is left.";
        let remaining = gauges("objective_budget_remaining", help, &labels[..2]);
        let help = "The share of bad requests in the cluster, as a multiple of the allowed share.";
        let burn_rate = gauges("objective_burn_rate", help, &labels);
        for budget in self.budgets().unwrap_or_default().budgets {
            let labels = [&*budget.keyspace, &*budget.objective];
            let share = f64::from(budget.target_ppm) / f64::from(MILLION);
            target.with_label_values(&labels).set(share);
            remaining.with_label_values(&labels).set(budget.remaining);
            for (window, rate) in [("5m", budget.burn_rate_5m), ("1h", budget.burn_rate_1h)] {
                (burn_rate.with_label_values(&[labels[0], labels[1], window])).set(rate);
            }
        }
        collect([target, remaining, burn_rate])
    }
}

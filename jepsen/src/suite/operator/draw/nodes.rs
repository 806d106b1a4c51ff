//! Draws changes of members, the upkeep of a cluster, and mistakes with disks.

use super::{Draw, KEYSPACES, ZONES};
use crate::suite::operator::plan::{Action, DEFAULT, Event, Intent, Mistake, Tool};

/// A mistake that is listed several times is more likely.
#[rustfmt::skip]
const MISTAKES: [Mistake; 15] = [
    Mistake::Empty, Mistake::Empty, Mistake::Empty, Mistake::Old, Mistake::Old, Mistake::Foreign, Mistake::Previous,
    Mistake::Swap, Mistake::Move, Mistake::PutBack, Mistake::PutBack, Mistake::PutBack, Mistake::LiveClone,
    Mistake::CloneWithSameUrls, Mistake::OldClone,
];

impl Draw {
    pub(super) fn members(&mut self) {
        let is_forced = self.chance(0.25);
        let force = if is_forced { " --force" } else { "" };
        // A cluster without a spare refuses most departures.
        let is_small = self.nodes < 4;
        if self.chance(if is_small { 0.6 } else { 0.1 }) {
            return self.join();
        }
        match self.below(10) {
            0..=2 => {
                let line = format!("node drain {{node}}{force} --wait-timeout 10s");
                self.ctl(line, Intent::Drain { is_forced });
                if self.chance(0.6) {
                    self.ctl(
                        "node drain {node} --cancel --wait-timeout 10s",
                        Intent::Move,
                    );
                }
            }
            3 | 4 => {
                let line = format!("node remove {{node}}{force} --wait-timeout 10s");
                self.ctl(line, Intent::Remove { is_forced });
                self.after_removal();
            }
            5 => {
                let line = "node replace {node} --wait-timeout 6s";
                self.ctl(line, Intent::Remove { is_forced: false });
                self.after_removal();
            }
            6 | 7 => {
                // As in etcd, this command has no `--force`, and may leave fewer voters.
                let intent = Intent::Remove { is_forced: true };
                self.either(DEFAULT, "member remove {id}", intent);
                self.after_removal();
            }
            8 => self.either(
                DEFAULT,
                "member update {id} --peer-urls {peer}",
                Intent::Move,
            ),
            _ => self.zone_goes(),
        }
    }

    fn join(&mut self) {
        self.nodes += 1;
        // A zone that the cluster lacks changes the most.
        let lacking = ZONES.iter().find(|it| !self.set_up.founders.contains(*it));
        let some = self.one_of(&ZONES);
        let zone = self.one_of(&[lacking.copied().unwrap_or(some), "c", some]);
        let role = self.one_of(&["full", "full", "full", "full", "full", "arbiter", "reader"]);
        if self.set_up.has_tls {
            let line = format!("init {{site}} --add {zone}={{new-host}}={role}");
            return self.command(
                Tool::Holdfast,
                line,
                String::new(),
                Intent::Join(zone, role),
            );
        }
        match self.below(4) {
            0 => {
                let line = "member add {new-node} --peer-urls {new-peer}";
                self.either(DEFAULT, line, Intent::Join(zone, "full"));
            }
            1 => {
                let line = "member add {new-node} --peer-urls {new-peer} --learner";
                self.either(DEFAULT, line, Intent::Join(zone, "full"));
                self.either(DEFAULT, "member promote {learner}", Intent::Move);
            }
            _ => {
                let line =
                    format!("node add {{new-peer}} --name {{new-node}} --role {role} --no-wait");
                self.ctl(line, Intent::Join(zone, role));
            }
        }
    }

    fn after_removal(&mut self) {
        self.nodes = self.nodes.saturating_sub(1);
        if self.set_up.has_tls {
            let line = "init {site} --remove {removed}".to_owned();
            self.command(Tool::Holdfast, line, String::new(), Intent::Retire);
        }
        if self.chance(0.5) {
            self.event(Event::RemovedMachineBoots);
        }
    }

    fn zone_goes(&mut self) {
        self.event(Event::ZoneGoes);
        if self.chance(0.4) {
            self.event(Event::ZonesReturn);
        }
    }

    pub(super) fn upkeep(&mut self) {
        match self.below(11) {
            0 => {
                self.ctl("autopilot pause --for 3s", Intent::Other);
                self.ctl("autopilot resume", Intent::Other);
            }
            1 => {
                let mechanism = self.one_of(&["follower-commit", "fast-path"]);
                let position = self.one_of(&["off", "on"]);
                self.ctl(format!("switch {position} {mechanism}"), Intent::Other);
            }
            2 => self.ctl("feature enable rights --wait-timeout 5s", Intent::Other),
            3 => self.ctl("incident note latest seen", Intent::Other),
            4 | 5 => {
                let keyspace = self.one_of(&KEYSPACES);
                self.either(keyspace, "move-leader {id}", Intent::Other);
            }
            6 => {
                let line = "rolling-restart --command {restart} --no-canary --settle 100ms --grace 5s --wait-timeout 15s";
                self.ctl(line, Intent::Move);
            }
            7 => self.event(Event::Restart),
            8 => self.event(Event::ZonesReturn),
            _ => self.zone_goes(),
        }
    }

    pub(super) fn mistake(&mut self) {
        let founders = self.set_up.founders.len() as u32;
        let all = founders + self.set_up.joiners.len() as u32;
        let machines = match self.below(6) {
            0 => (1 << all) - 1,
            1 => (1 << founders) - 1,
            2 | 3 => 1 << self.below(all),
            _ => 1 + self.below((1 << all) - 2),
        };
        let mistake = self.one_of(&MISTAKES);
        self.push(Action::Mistake(mistake, machines as u8));
    }
}

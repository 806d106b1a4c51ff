//! Draws the plan of a seed.
//!
//! A seed has one main subject, and sometimes a second one. A fault often needs three or four related commands, which
//! would seldom meet if each step were drawn from all commands.

mod backups;
mod data;
mod nodes;
mod users;

use std::time::Duration;

use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::plan::{Action, Command, DEFAULT, Event, Intent, Name, Plan, SetUp, Step, Tool, Twist};

const KEYSPACES: [Name; 5] = [DEFAULT, DEFAULT, "orders", "orders", "sales"];
const ZONES: [Name; 3] = ["a", "b", "c"];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Subject {
    Keys,
    Keyspaces,
    Users,
    Certificates,
    Backups,
    Members,
    Upkeep,
    Disks,
}

/// The zones of the founders, and of the nodes that join them.
type Layout = (&'static [Name], &'static [Name]);

const ONE: Layout = (&["a"], &[]);
const TWO_ZONES: Layout = (&["a", "a", "b"], &[]);
const THREE: Layout = (&["a", "b", "c"], &[]);

struct Draw {
    rng: StdRng,
    set_up: SetUp,
    steps: Vec<Step>,
    /// The node of the steps that are drawn now.
    node: usize,
    /// The number of nodes, if every change of members so far succeeds.
    nodes: usize,
    /// The backups that earlier steps make, each with its only keyspace.
    backups: Vec<(Name, Option<Name>)>,
}

pub fn plan(seed: u64) -> Plan {
    use Subject::{Backups, Certificates, Disks, Keys, Keyspaces, Members, Upkeep, Users};
    let mut draw = Draw {
        rng: StdRng::seed_from_u64(seed),
        set_up: SetUp::default(),
        steps: Vec::new(),
        node: 0,
        nodes: 0,
        backups: Vec::new(),
    };
    #[rustfmt::skip]
    let main = draw.one_of(&[
        Keys, Keys, Keyspaces, Keyspaces, Users, Users, Users, Certificates, Certificates,
        Backups, Backups, Backups, Backups, Backups, Backups, Members, Members, Members, Upkeep, Disks,
    ]);
    let second = draw.one_of(&[Keys, Keyspaces, Keyspaces, Users, Backups, Upkeep]);
    draw.draw_set_up(main);
    // Steps that move replicas take longer.
    let is_slow = matches!(main, Members | Upkeep | Disks);
    let length = draw.rng.random_range(if is_slow { 2..6 } else { 6..12 });
    while draw.steps.len() < length {
        draw.node = draw.rng.random_range(0..60);
        let is_second = main != Disks && !draw.steps.is_empty() && draw.chance(0.25);
        match if is_second { second } else { main } {
            Keys => draw.keys(),
            Keyspaces => draw.keyspaces(),
            Users => draw.users(),
            Certificates => draw.certificates(),
            Backups => draw.backups(),
            Members => draw.members(),
            Upkeep => draw.upkeep(),
            Disks => draw.mistake(),
        }
    }
    Plan {
        set_up: draw.set_up,
        steps: draw.steps,
    }
}

impl Draw {
    fn chance(&mut self, probability: f64) -> bool {
        self.rng.random_bool(probability)
    }

    fn below(&mut self, end: u32) -> u32 {
        self.rng.random_range(0..end)
    }

    fn one_of<T: Copy>(&mut self, values: &[T]) -> T {
        values[self.rng.random_range(0..values.len())]
    }

    /// Returns a word that no other step has.
    fn unique(&self, word: &str) -> String {
        format!("{word}-{}", self.steps.len())
    }

    fn draw_set_up(&mut self, main: Subject) {
        let (founders, joiners) = match main {
            Subject::Members => self.one_of(&[
                ONE,
                (&["a", "b"], &[]),
                TWO_ZONES,
                TWO_ZONES,
                THREE,
                (&["a", "b", "c"], &["a"]),
                (&["a", "b", "c"], &["a"]),
                (&["a", "b", "c"], &["c"]),
            ]),
            Subject::Disks if self.chance(0.15) => self.one_of(&[
                (&["a", "b", "c", "a", "b"][..], &[][..]),
                (&["a", "b", "c"], &["a", "b", "c"]),
            ]),
            Subject::Disks => self.one_of(&[
                THREE,
                THREE,
                (&["a"], &["b", "c"]),
                (&["a", "b", "c"], &["a"]),
            ]),
            Subject::Upkeep => THREE,
            _ => self.one_of(&[ONE, ONE, ONE, ONE, ONE, THREE]),
        };
        self.nodes = founders.len() + joiners.len();
        // A node with a wrong disk would need an operator's proof to join again, and would write to the archive.
        let is_free = main != Subject::Disks;
        let needs_users = matches!(main, Subject::Users | Subject::Certificates);
        self.set_up = SetUp {
            founders,
            joiners,
            has_tls: main == Subject::Certificates || (is_free && self.chance(0.2)),
            has_users: is_free && self.chance(if needs_users { 0.85 } else { 0.4 }),
            has_proxy: is_free && self.chance(0.2),
            has_backup: is_free && self.chance(if main == Subject::Backups { 0.5 } else { 0.1 }),
            is_distant: is_free && founders.len() > 1 && self.chance(0.25),
        };
    }

    fn push(&mut self, action: Action) {
        let node = self.node;
        self.steps.push(Step { action, node });
    }

    fn event(&mut self, event: Event) {
        self.push(Action::Event(event));
    }

    fn ctl(&mut self, line: impl Into<String>, intent: Intent) {
        self.command(Tool::Holdfastctl, line.into(), String::new(), intent);
    }

    /// Draws a command that `holdfastctl` and `etcdctl` both have. `etcdctl` reaches only the keyspace `default`.
    fn either(&mut self, keyspace: Name, line: impl Into<String>, intent: Intent) {
        self.either_with(keyspace, line.into(), String::new(), intent);
    }

    fn either_with(&mut self, keyspace: Name, line: String, input: String, intent: Intent) {
        if keyspace != DEFAULT {
            let line = format!("{line} --keyspace {keyspace}");
            return self.command(Tool::Holdfastctl, line, input, intent);
        }
        let tool = self.one_of(&[Tool::Holdfastctl, Tool::Etcdctl]);
        self.command(tool, line, input, intent);
    }

    /// Adds a command, perhaps with a twist, and perhaps repeats it.
    fn command(&mut self, tool: Tool, line: String, input: String, intent: Intent) {
        let twist = self.twist(&intent);
        let mut command = Command {
            tool,
            line,
            input,
            intent,
            twist,
        };
        self.push(Action::Run(command.clone()));
        if self.chance(if twist == Twist::None { 0.1 } else { 0.7 }) {
            command.twist = Twist::None;
            self.push(Action::Run(command));
        }
    }

    /// Adds a command that runs until it is killed.
    fn endless(&mut self, tool: Tool, line: &str, intent: Intent) {
        self.push(Action::Run(Command {
            tool,
            line: line.to_owned(),
            input: String::new(),
            intent,
            twist: Twist::Killed(Duration::from_millis(400)),
        }));
    }

    fn twist(&mut self, intent: &Intent) -> Twist {
        let is_long = matches!(
            intent,
            Intent::Restore(_) | Intent::Undo(_) | Intent::Mirror(..) | Intent::Drain { .. }
        );
        let after_ms = self.rng.random_range(5..if is_long { 500 } else { 60 });
        let after = Duration::from_millis(after_ms);
        let other = self.rng.random_range(0..60);
        let node = self.one_of(&[self.node, other]);
        let can_cut = self.set_up.founders.len() >= 3;
        // A stale node matters most to what it copies, and to what it has not heard of.
        let is_sensitive = matches!(intent, Intent::Save(_) | Intent::Revoke(_));
        match self.below(24) {
            0 | 1 => Twist::Killed(after),
            2..=4 if is_long => Twist::Killed(after),
            5 => Twist::NodeDies(node, after),
            6..=9 if matches!(intent, Intent::Remove { .. }) => Twist::NodeDies(node, after),
            10 if can_cut => Twist::BesideCut(node),
            11 if can_cut => Twist::BehindCut(node),
            12..=14 if can_cut && is_sensitive => Twist::BesideCut(node),
            15..=17 if can_cut && is_sensitive => Twist::BehindCut(node),
            _ => Twist::None,
        }
    }
}

#[cfg(test)]
mod tests;

//! What a seed plays: a set-up, and the steps of an operator.
//!
//! A step depends on no earlier one. It names what only the running cluster knows by a `{placeholder}`, and is skipped
//! if that does not exist. So every part of a plan is a plan too, which lets a failure shrink.

use std::{fmt, time::Duration};

/// The name of a zone, a keyspace, a user, a role or a file. They come from small lists, so that steps meet.
pub type Name = &'static str;

pub const DEFAULT: Name = "default";

#[derive(Clone, Debug, PartialEq)]
pub struct Plan {
    pub set_up: SetUp,
    pub steps: Vec<Step>,
}

/// The cluster before the first step. It also has the keyspace `orders`.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct SetUp {
    /// The zone of each founder.
    pub founders: &'static [Name],
    /// The zone of each node that joins before the first step.
    pub joiners: &'static [Name],
    /// `holdfast init` writes the settings and the certificates.
    pub has_tls: bool,
    pub has_users: bool,
    pub has_proxy: bool,
    pub has_backup: bool,
    pub is_distant: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Step {
    pub action: Action,
    /// Selects the node that the step is about, modulo the number of nodes.
    pub node: usize,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    Run(Command),
    Event(Event),
    /// The bits select the machines. The next step of another kind first puts all right disks back.
    Mistake(Mistake, u8),
}

#[derive(Clone, Debug, PartialEq)]
pub struct Command {
    pub tool: Tool,
    /// The arguments, without the endpoints and the credentials.
    pub line: String,
    /// Standard input.
    pub input: String,
    pub intent: Intent,
    pub twist: Twist,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tool {
    Holdfastctl,
    Etcdctl,
    Holdfast,
}

/// What goes wrong during a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Twist {
    None,
    Killed(Duration),
    /// This node is killed after that time. It stays down until the command has ended.
    NodeDies(usize, Duration),
    /// This node is cut off from its peers, and the command goes to another one.
    BesideCut(usize),
    /// This node is cut off from its peers, and the command goes to it.
    BehindCut(usize),
}

/// The purpose of a command, as the manual describes it.
#[derive(Clone, Debug, PartialEq)]
pub enum Intent {
    /// The command changes nothing that the model knows.
    Other,
    /// Puts these keys, and deletes those without a value.
    Write(Name, Vec<(String, Option<String>)>),
    /// May change every key with this prefix.
    Rewrite(Name, &'static str),
    EndLease(Name),
    Compact(Name),
    /// Copies the operator's keys from the first keyspace to the second.
    Mirror(Name, Name),
    Create(Vec<Name>, Setting),
    Alter(Name, Setting),
    Drop(Name),
    Grant(Vec<Fact>),
    Revoke(Fact),
    ChangePassword(Name, String),
    RotateSecret,
    Save(Save),
    Restore(Restore),
    /// Undoes the last restore that has replaced something: for one keyspace, or for all.
    Undo(Option<Name>),
    Undelete(Name),
    GiveUp,
    /// Announces a node with this zone and role. The machine starts after the command.
    Join(Name, &'static str),
    /// Changes the voters without `--force`.
    Move,
    Drain {
        is_forced: bool,
    },
    /// The machine is switched off as soon as the command has succeeded.
    Remove {
        is_forced: bool,
    },
    /// Drops a removed node from the directory of `holdfast init`.
    Retire,
    Issue(Name),
    RevokeCertificates(Name),
    /// The nodes get the new files after the command.
    Renew,
}

/// One setting of a keyspace.
#[derive(Clone, Debug, PartialEq)]
pub enum Setting {
    None,
    Owner(String),
    Home(Name),
    Failover(Name),
    Zones(&'static str),
    Survive(&'static str),
    Replicas(u32),
}

/// One fact about users and roles.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Fact {
    Authentication,
    User(String),
    Password { user: String, password: String },
    DefaultKeyspace { user: String, keyspace: String },
    Role(String),
    HasRole { user: String, role: String },
    Permission { role: String, keyspace: String },
    Backup { role: String },
    Own { role: String, keyspace: String },
}

/// The name of the backup that the continuous archive holds. Every other name is that of a file.
pub const ARCHIVE: Name = "archive";

#[derive(Clone, Debug, PartialEq)]
pub struct Save {
    pub file: Name,
    /// `None` saves all keyspaces.
    pub keyspace: Option<Name>,
    pub is_encrypted: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Restore {
    pub backup: Name,
    /// `None` restores all that the backup has.
    pub keyspace: Option<Name>,
    pub new_name: Option<Name>,
    pub replaces: bool,
    /// The choice of `--users` or `--no-users`.
    pub users: Option<bool>,
}

/// What happens to the machines, or what an operator does without one of the tools.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    Restart,
    RestartAll,
    /// The zone of the step's node goes down. It returns at once if a keyspace cannot do without it.
    ZoneGoes,
    ZonesReturn,
    /// Waits until the archive has the present moment, which later steps restore.
    NoteMoment,
    /// The archive cannot be reached while clients write.
    ArchiveOutage,
    /// The nodes restart with another key for backups.
    ChangeBackupKey,
    /// The clocks of all nodes are wrong by these seconds while clients write.
    WrongClocks(i32),
    /// A copy of the only node is recovered, and writes to the same archive.
    Rehearsal,
    /// All machines are lost. New ones start empty, or from this backup.
    Loss(Option<Name>),
    /// A removed machine starts with its old settings and an empty disk.
    RemovedMachineBoots,
    /// A second CA signs from now on. Both are trusted.
    AddCa,
    DropOldCa,
    /// A node restarts with the revocation list of another cluster.
    WrongList,
}

/// A mistake with disks or addresses. Unless it starts clones, the machines stop, change and start together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mistake {
    /// The volumes are not mounted.
    Empty,
    /// The disks are copies from before the last restart.
    Old,
    /// The disks are those of another cluster with the same name.
    Foreign,
    /// The wrong disks of an earlier mistake return.
    Previous,
    /// Each machine gets the disk of the next one.
    Swap,
    /// The machines get new addresses.
    Move,
    /// The right disks return.
    PutBack,
    /// Copies of the running nodes start at new addresses.
    LiveClone,
    /// The same, but the copies advertise the addresses of their originals.
    CloneWithSameUrls,
    /// Old copies start at new addresses.
    OldClone,
}

impl Tool {
    pub fn name(self) -> &'static str {
        match self {
            Tool::Holdfastctl => "holdfastctl",
            Tool::Etcdctl => "etcdctl",
            Tool::Holdfast => "holdfast",
        }
    }
}

impl Plan {
    /// Returns whether the links between nodes need relays. Those cost CPU time, so other plans have none.
    pub fn needs_relays(&self) -> bool {
        let cuts = |step: &Step| match &step.action {
            Action::Run(it) => matches!(it.twist, Twist::BesideCut(_) | Twist::BehindCut(_)),
            _ => false,
        };
        self.set_up.is_distant || self.steps.iter().any(cuts)
    }

    pub fn changes_clocks(&self) -> bool {
        let mut actions = self.steps.iter().map(|step| &step.action);
        actions.any(|action| matches!(action, Action::Event(Event::WrongClocks(_))))
    }
}

impl fmt::Display for SetUp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "founders in {}", self.founders.join(" "))?;
        if !self.joiners.is_empty() {
            write!(f, ", further nodes in {}", self.joiners.join(" "))?;
        }
        let parts = [
            (self.has_tls, "TLS from holdfast init"),
            (self.has_users, "users"),
            (self.has_proxy, "proxy"),
            (self.has_backup, "backup"),
            (self.is_distant, "distance"),
        ];
        let mut drawn = parts.into_iter().filter(|(is_drawn, _)| *is_drawn);
        drawn.try_for_each(|(_, part)| write!(f, ", {part}"))
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.action {
            Action::Run(command) => command.fmt(f),
            Action::Event(event) => write!(f, "# {event}"),
            Action::Mistake(mistake, machines) => {
                write!(f, "# mistake {mistake:?} on the machines {machines:#08b}")
            }
        }
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.tool.name(), self.line)?;
        match self.twist {
            Twist::None => Ok(()),
            Twist::Killed(after) => write!(f, "  # killed after {after:?}"),
            Twist::NodeDies(_, after) => write!(f, "  # a node dies after {after:?}"),
            Twist::BesideCut(_) => write!(f, "  # another node is cut off"),
            Twist::BehindCut(_) => write!(f, "  # sent to a node that is cut off"),
        }
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Event::Restart => "a node restarts",
            Event::RestartAll => "all nodes restart",
            Event::ZoneGoes => "a zone goes down",
            Event::ZonesReturn => "all zones return",
            Event::NoteMoment => "the archive has this moment",
            Event::ArchiveOutage => "the archive cannot be reached for a while",
            Event::ChangeBackupKey => "backups get a new key",
            Event::WrongClocks(seconds) => {
                return write!(f, "the clocks are wrong by {seconds} s for a while");
            }
            Event::Rehearsal => "a recovered copy writes to the archive",
            Event::Loss(None) => "the cluster is lost, and an empty one is founded",
            Event::Loss(Some(backup)) => {
                return write!(
                    f,
                    "the cluster is lost, and founded with --restore-from {backup}"
                );
            }
            Event::RemovedMachineBoots => "a removed machine boots with an empty disk",
            Event::AddCa => "a new CA is added to the directory",
            Event::DropOldCa => "the old CA is removed from the directory",
            Event::WrongList => "a node restarts with another cluster's revocation list",
        })
    }
}

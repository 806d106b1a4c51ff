//! The options that say how the load reaches its keyspace.

use clap::ValueEnum;

/// What the clients of the load connect to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Through {
    /// All nodes
    #[default]
    Nodes,
    /// Only nodes without a replica. Needs --keyspaces 1, and more than three nodes
    Forwarders,
    /// One `holdfast proxy` beside each node. Needs --cluster local
    Proxy,
}

/// How a request names its keyspace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Selection {
    /// The header holdfast-keyspace
    Header,
    /// The host name. Needs --keyspaces 1
    Host,
    /// The default keyspace of the user. Needs --keyspaces 1 and --users
    User,
}

/// The way from the clients of the load to their keyspace.
#[derive(clap::Args, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Way {
    /// What the clients connect to
    #[arg(
        long,
        value_enum,
        value_name = "WHAT",
        default_value = "nodes",
        conflicts_with = "exec"
    )]
    pub through: Through,
    /// Send the requests of the load to the JSON gateway
    #[arg(long, conflicts_with = "exec")]
    pub json: bool,
    /// How the clients name their keyspace [default: some by header, and some by host name]
    #[arg(long, value_enum, value_name = "HOW", requires = "keyspaces")]
    pub keyspace_by: Option<Selection>,
}

impl Way {
    /// Returns the flags that give this way.
    pub fn flags(self) -> Vec<String> {
        let mut flags = Vec::new();
        if self.through != Through::Nodes {
            flags.push(format!("--through={}", name(&self.through)));
        }
        if self.json {
            flags.push("--json".to_owned());
        }
        if let Some(selection) = self.keyspace_by {
            flags.push(format!("--keyspace-by={}", name(&selection)));
        }
        flags
    }

    /// Returns why this way cannot work with so many created keyspaces, with or without users.
    pub fn problem(self, keyspaces: u64, has_users: bool) -> Option<&'static str> {
        match (self.through, self.keyspace_by) {
            (Through::Forwarders, _) if keyspaces != 1 => {
                Some("--through forwarders needs --keyspaces 1")
            }
            (_, Some(Selection::Host | Selection::User)) if keyspaces != 1 => {
                Some("--keyspace-by host and --keyspace-by user need --keyspaces 1")
            }
            (_, Some(Selection::User)) if !has_users => Some("--keyspace-by user needs --users"),
            _ => None,
        }
    }
}

fn name(value: &impl ValueEnum) -> String {
    let value = value.to_possible_value().expect("no value is hidden");
    value.get_name().to_owned()
}

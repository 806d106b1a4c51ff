//! The command line.

mod bench;
pub mod examples;
mod global;
mod values;

use std::{ffi::OsString, path::PathBuf, time::Duration};

use clap::{Args as ClapArgs, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;
use holdfast_client::{Delete, Get, Put, SortOrder, SortTarget};

pub use self::{
    bench::{BenchArgs, BenchCommand, BenchOf, Workload},
    global::{Global, WriteOut},
    values::{bytes, duration, id, lease_id, number},
};
use crate::{
    commands::{
        debug::DebugCommand,
        keyspace::KeyspaceCommand,
        lease::LeaseCommand,
        lock::{ElectArgs, LockArgs},
        maintenance::{AlarmCommand, EndpointArgs, Targets},
        mirror::MirrorArgs,
        placement::PlacementCommand,
        watch::WatchArgs,
        what_if::WhatIfArgs,
    },
    encoding::Encoding,
    exit::{self, Failure},
    output::Format,
};

/// Read and write keys, inspect a Holdfast cluster and run benchmarks
#[derive(Debug, Parser)]
#[command(name = "holdfastctl", version, after_help = exit::HELP)]
// The width is fixed, because line breaks for a narrow terminal would split the examples.
#[command(term_width = 80)]
pub struct Args {
    #[command(flatten)]
    pub global: Global,
    #[command(subcommand)]
    pub command: Command,
}

impl Args {
    /// Parses the command line and the environment. An empty variable counts as not set.
    pub fn from_process() -> Self {
        let command = Self::command().mut_args(|arg| {
            let value = arg.get_env().and_then(std::env::var_os);
            if value.is_some_and(|value| value.is_empty()) {
                arg.env(None)
            } else {
                arg
            }
        });
        let parsed = Self::from_arg_matches(&command.get_matches());
        let mut args = parsed.unwrap_or_else(|error| error.exit());
        args.global.trim_endpoints();
        args
    }
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Write a key
    #[command(after_help = examples::PUT)]
    Put(PutArgs),
    /// Read a key or a range of keys
    #[command(after_help = examples::GET)]
    Get(GetArgs),
    /// Delete a key or a range of keys
    #[command(after_help = examples::DEL)]
    Del(DelArgs),
    /// Run a transaction: compare keys, then read or write atomically
    Txn(TxnArgs),
    /// Discard the history before a revision
    #[command(after_help = examples::COMPACT, visible_alias = "compaction")]
    Compact(CompactArgs),
    /// Print the changes of a key or a range of keys
    ///
    /// The watch continues on another node when its node fails. A command gets each event in ETCD_WATCH_REVISION,
    /// ETCD_WATCH_EVENT_TYPE, ETCD_WATCH_KEY and ETCD_WATCH_VALUE. As with etcdctl, the last three are in double
    /// quotes. A command that fails ends the watch.
    #[command(after_help = examples::WATCH)]
    Watch(WatchArgs),
    /// Create, renew and revoke leases
    #[command(subcommand, after_help = examples::LEASE)]
    Lease(LeaseCommand),
    /// Wait for a lock and hold it
    ///
    /// A command gets the key of the lock in ETCD_LOCK_KEY and its fencing revision in ETCD_LOCK_REV. If the lock is
    /// lost, the command gets SIGTERM, and SIGKILL after a twentieth of the time to live.
    #[command(after_help = examples::LOCK)]
    Lock(LockArgs),
    /// Campaign in an election, or follow its leaders
    ///
    /// A command runs as with `lock`.
    #[command(after_help = examples::ELECT)]
    Elect(ElectArgs),
    /// Show nodes, leaders, round-trip times and keyspaces at risk
    #[command(after_help = examples::STATUS)]
    Status(StatusArgs),
    /// List the nodes with their zones
    #[command(after_help = examples::MEMBERS)]
    Members,
    /// List the nodes as etcdctl does
    #[command(subcommand, after_help = examples::MEMBER)]
    Member(MemberCommand),
    /// Make another node the leader of the keyspace
    #[command(after_help = examples::MOVE_LEADER)]
    MoveLeader(MoveLeaderArgs),
    /// Check single nodes as etcdctl does
    #[command(after_help = examples::ENDPOINT)]
    Endpoint(EndpointArgs),
    /// List or clear alarms
    #[command(subcommand, after_help = examples::ALARM)]
    Alarm(AlarmCommand),
    /// Free unused disk space; only etcd needs this
    #[command(after_help = examples::DEFRAG)]
    Defrag(Targets),
    /// Copy keys to another cluster or keyspace, and follow their changes
    ///
    /// Either side can be etcd or Holdfast. Keys that exist on both sides are overwritten. Each revision is applied
    /// atomically if it fits into one transaction. If a compaction overtakes the mirror, it fails; with --prune it
    /// compares all keys again.
    #[command(after_help = examples::MIRROR, alias = "make-mirror")]
    Mirror(MirrorArgs),
    /// Create, list, alter and drop keyspaces
    #[command(after_help = examples::KEYSPACE)]
    #[command(subcommand)]
    Keyspace(KeyspaceCommand),
    /// Explain the placement of leaders and replicas
    #[command(after_help = examples::PLACEMENT)]
    #[command(subcommand)]
    Placement(PlacementCommand),
    /// Predict the effect of losing zones or nodes
    ///
    /// It shows the new leader and the write latency of each keyspace, and what would break. A voter counts only if
    /// replication to it works. The command changes nothing.
    #[command(after_help = examples::WHAT_IF)]
    WhatIf(WhatIfArgs),
    /// Measure throughput and latency
    ///
    /// Every workload writes keys under a new random prefix and deletes them at the end, also after Ctrl-C. Their
    /// history takes space until the next compaction. The workloads also run against etcd.
    #[command(after_help = examples::BENCH)]
    Bench(BenchCommand),
    /// For tests and measurements
    #[command(subcommand, hide = true)]
    Debug(DebugCommand),
    /// Print a completion script for a shell
    #[command(after_help = examples::COMPLETIONS)]
    Completions {
        /// The shell
        shell: Shell,
    },
}

#[derive(Debug, Subcommand)]
pub enum MemberCommand {
    /// List the members of the cluster
    List,
}

impl Command {
    /// Whether `--check` was given.
    pub fn is_check(&self) -> bool {
        match self {
            Self::Status(args) => args.check,
            Self::WhatIf(args) => args.check,
            _ => false,
        }
    }

    /// The form of the output if none is asked for.
    pub fn format(&self) -> Format {
        match self {
            Self::Status(_)
            | Self::Members
            | Self::Keyspace(_)
            | Self::Placement(_)
            | Self::WhatIf(_) => Format::of_state(),
            _ => Format::Plain,
        }
    }
}

#[derive(Clone, Debug, ClapArgs)]
pub struct PutArgs {
    /// The key
    pub key: OsString,
    /// The value; if it is missing or `-`, all of standard input is the value
    #[arg(allow_negative_numbers = true)]
    pub value: Option<OsString>,
    /// Attach the key to this lease (as `lease grant` prints it, or decimal)
    #[arg(long, value_parser = id, default_value = "0", value_name = "ID")]
    pub lease: u64,
    /// Also print the previous value
    #[arg(long)]
    pub prev_kv: bool,
    /// Keep the current value; the key must exist
    #[arg(long, conflicts_with = "value")]
    pub ignore_value: bool,
    /// Keep the current lease; the key must exist
    #[arg(long)]
    pub ignore_lease: bool,
}

impl PutArgs {
    /// `stdin` gives the value if the arguments do not.
    pub fn request(
        &self,
        encoding: Encoding,
        stdin: impl FnOnce() -> Result<Vec<u8>, Failure>,
    ) -> Result<Put, Failure> {
        let value = match &self.value {
            _ if self.ignore_value => Default::default(),
            Some(value) if value != "-" => encoding.decode_arg(value)?,
            _ => {
                let read = stdin()?;
                match encoding {
                    Encoding::Text => read.into(),
                    Encoding::Hex | Encoding::Base64 => encoding.decode(read.trim_ascii())?,
                }
            }
        };
        let mut put = Put::new(encoding.decode_arg(&self.key)?, value);
        if self.lease != 0 {
            put = put.lease(self.lease as i64);
        }
        if self.prev_kv {
            put = put.prev_kv();
        }
        if self.ignore_value {
            put = put.ignore_value();
        }
        if self.ignore_lease {
            put = put.ignore_lease();
        }
        Ok(put)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Consistency {
    /// Linearizable: sees every acknowledged write
    L,
    /// Serializable: reads one node's copy, which may be stale
    S,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum SortBy {
    Key,
    Version,
    #[value(alias = "c")]
    Create,
    #[value(alias = "mod")]
    Modify,
    Value,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum Order {
    #[value(alias = "asc")]
    Ascend,
    #[value(alias = "desc")]
    Descend,
}

#[derive(Clone, Debug, ClapArgs)]
pub struct GetArgs {
    /// The key, or the start of the range
    pub key: OsString,
    /// End of the range, not included
    #[arg(conflicts_with_all = ["prefix", "from_key"])]
    pub range_end: Option<OsString>,
    /// All keys that start with KEY; all keys if it is empty
    #[arg(long, conflicts_with = "from_key")]
    pub prefix: bool,
    /// All keys greater than or equal to KEY
    #[arg(long)]
    pub from_key: bool,
    /// Maximum number of keys; 0 means no limit
    #[arg(long, default_value_t = 0, value_name = "KEYS")]
    pub limit: i64,
    /// Read at this revision; 0 means the current one
    #[arg(long, default_value_t = 0, value_name = "REVISION")]
    pub rev: i64,
    /// Field to sort by
    #[arg(long, value_enum, ignore_case = true)]
    pub sort_by: Option<SortBy>,
    /// Sort order
    #[arg(long, value_enum, ignore_case = true)]
    pub order: Option<Order>,
    /// Print only the keys
    #[arg(long)]
    pub keys_only: bool,
    /// Print only the number of keys
    #[arg(long, conflicts_with_all = ["keys_only", "print_value_only"])]
    pub count_only: bool,
    /// Consistency of the read
    #[arg(long, value_enum, default_value_t = Consistency::L)]
    pub consistency: Consistency,
    /// Accept data that is at most this old (units: ms, s, m, h)
    #[arg(long, value_parser = duration, value_name = "TIME")]
    pub max_staleness: Option<Duration>,
    /// Print only the raw values, each followed by a newline
    #[arg(long, conflicts_with = "keys_only")]
    pub print_value_only: bool,
    /// Only keys last written at this revision or later
    #[arg(long, default_value_t = 0, value_name = "REVISION")]
    pub min_mod_rev: i64,
    /// Only keys last written at this revision or earlier
    #[arg(long, default_value_t = 0, value_name = "REVISION")]
    pub max_mod_rev: i64,
    /// Only keys created at this revision or later
    #[arg(long, default_value_t = 0, value_name = "REVISION")]
    pub min_create_rev: i64,
    /// Only keys created at this revision or earlier
    #[arg(long, default_value_t = 0, value_name = "REVISION")]
    pub max_create_rev: i64,
}

impl GetArgs {
    pub fn request(&self, encoding: Encoding) -> Result<Get, Failure> {
        let target = self.sort_by.map_or(SortTarget::Key, |by| match by {
            SortBy::Key => SortTarget::Key,
            SortBy::Version => SortTarget::Version,
            SortBy::Create => SortTarget::Create,
            SortBy::Modify => SortTarget::Mod,
            SortBy::Value => SortTarget::Value,
        });
        let order = self.order.map_or(SortOrder::None, |order| match order {
            Order::Ascend => SortOrder::Ascend,
            Order::Descend => SortOrder::Descend,
        });
        let mut get = Get::new(encoding.decode_arg(&self.key)?)
            .limit(self.limit)
            .revision(self.rev)
            .sort(target, order)
            .min_mod_revision(self.min_mod_rev)
            .max_mod_revision(self.max_mod_rev)
            .min_create_revision(self.min_create_rev)
            .max_create_revision(self.max_create_rev);
        if let Some(end) = &self.range_end {
            get = get.range_end(encoding.decode_arg(end)?);
        }
        if self.prefix {
            get = get.prefix();
        }
        if self.from_key {
            get = get.from_key();
        }
        if self.keys_only {
            get = get.keys_only();
        }
        if self.count_only {
            get = get.count_only();
        }
        if self.consistency == Consistency::S {
            get = get.serializable();
        }
        Ok(get)
    }
}

#[derive(Clone, Debug, ClapArgs)]
pub struct DelArgs {
    /// The key, or the start of the range
    pub key: OsString,
    /// End of the range, not included
    #[arg(conflicts_with_all = ["prefix", "from_key"])]
    pub range_end: Option<OsString>,
    /// All keys that start with KEY; all keys if it is empty
    #[arg(long, conflicts_with = "from_key")]
    pub prefix: bool,
    /// All keys greater than or equal to KEY
    #[arg(long)]
    pub from_key: bool,
    /// Also print the deleted keys and values
    #[arg(long)]
    pub prev_kv: bool,
}

impl DelArgs {
    pub fn request(&self, encoding: Encoding) -> Result<Delete, Failure> {
        let mut delete = Delete::new(encoding.decode_arg(&self.key)?);
        if let Some(end) = &self.range_end {
            delete = delete.range_end(encoding.decode_arg(end)?);
        }
        if self.prefix {
            delete = delete.prefix();
        }
        if self.from_key {
            delete = delete.from_key();
        }
        if self.prev_kv {
            delete = delete.prev_kv();
        }
        Ok(delete)
    }
}

#[derive(Debug, ClapArgs)]
#[command(after_long_help = crate::txn_text::HELP)]
pub struct TxnArgs {
    /// Read the transaction as JSON from this file; `-` means standard input
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
}

#[derive(Debug, ClapArgs)]
pub struct CompactArgs {
    /// The oldest revision that stays readable
    pub revision: i64,
    /// Wait until the old versions are removed from storage
    #[arg(long)]
    pub physical: bool,
}

#[derive(Debug, ClapArgs)]
pub struct StatusArgs {
    /// Exit with code 6 if a keyspace is at risk or refuses writes, or if the endpoints belong to different clusters
    #[arg(long)]
    pub check: bool,
    /// Show the Raft state of the keyspace on each node: leader, term, index and revision
    #[arg(long, conflicts_with = "peers")]
    pub raft: bool,
    /// Like --raft, with a hash of each node's data at the same revision
    #[arg(long)]
    pub hash: bool,
    /// Show how each node sees its peers: state, round-trip time and failure timeout
    #[arg(long, conflicts_with = "hash")]
    pub peers: bool,
}

#[derive(Debug, ClapArgs)]
pub struct MoveLeaderArgs {
    /// Id of the new leader (decimal or hexadecimal); 0 lets the cluster choose
    #[arg(value_parser = id, default_value = "0")]
    pub node: u64,
}

#[cfg(test)]
mod tests;

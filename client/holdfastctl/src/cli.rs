//! The command line: the list of commands, and how the arguments of the process are parsed.

mod help;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand, parser::ValueSource};
use clap_complete::Shell;

use crate::{
    args::{
        BenchCommand, CompactArgs, DelArgs, GetArgs, Global, MoveLeaderArgs, PutArgs, StatusArgs,
        examples,
    },
    commands::{
        auth::AccessCommand,
        backup::{self, BackupCommand},
        cert::{self, CertArgs},
        debug::DebugCommand,
        keyspace::KeyspaceCommand,
        lease::LeaseCommand,
        lock::{ElectArgs, LockArgs},
        maintenance::{AlarmCommand, EndpointArgs, Targets},
        member::MemberCommand,
        mirror::MirrorArgs,
        operate::OperateCommand,
        placement::PlacementCommand,
        restore::{self, RestoreArgs},
        snapshot::{self, SnapshotCommand},
        txn::TxnArgs,
        watch::WatchArgs,
        what_if::WhatIfArgs,
    },
    output::Format,
};

/// Read and write keys, inspect a Holdfast cluster and run benchmarks
#[derive(Debug, Parser)]
#[command(name = "holdfastctl", version)]
pub struct Args {
    #[command(flatten)]
    pub global: Global,
    #[command(subcommand)]
    pub command: Command,
}

impl Args {
    /// Parses the command line and the environment. An empty variable counts as not set.
    pub fn from_process() -> Self {
        let command = help::arrange(Self::command()).mut_args(|arg| {
            let value = arg.get_env().and_then(std::env::var_os);
            if value.is_some_and(|value| value.is_empty()) {
                arg.env(None)
            } else {
                arg
            }
        });
        let matches = command.get_matches();
        let mut args = Self::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
        let is_flag = |id: &str| matches.value_source(id) == Some(ValueSource::CommandLine);
        // A password or password file on the command line takes precedence over either one in the environment.
        let user = args.global.user.as_deref().unwrap_or_default();
        let has_password_flag = is_flag("password") || (is_flag("user") && user.contains(':'));
        // Without a user, as with a client certificate, `HOLDFAST_PASSWORD_FILE` is ignored.
        if (has_password_flag || user.is_empty()) && !is_flag("password_file") {
            args.global.password_file = None;
        } else if is_flag("password_file") && !is_flag("password") {
            args.global.password = None;
        }
        // The variable is often filled from a file, as with a Secret of Kubernetes. So it is read like a password file.
        if let Some(password) = &mut args.global.password
            && !is_flag("password")
        {
            let text = holdfast_text::decode(password.as_bytes());
            *password = text.lossy().trim_end_matches(['\r', '\n']).to_owned();
        }
        if is_flag("zone") && matches!(&args.command, Command::Keyspace(it) if it.omits_zones()) {
            eprintln!(
                "holdfastctl: --zone only chooses the node to ask; to limit where the data lives, use --zones"
            );
        }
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
    /// Discard the old versions before a revision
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
    /// The program gets the key of the lock in ETCD_LOCK_KEY and its fencing revision in ETCD_LOCK_REV. If the lock is
    /// lost, the program gets SIGTERM, and SIGKILL after 5% of the time to live.
    #[command(after_help = examples::LOCK)]
    Lock(LockArgs),
    /// Campaign in an election, or follow its leaders
    ///
    /// An optional program runs while this process is the leader, in the same way as with `lock`.
    #[command(after_help = examples::ELECT)]
    Elect(ElectArgs),
    /// Show nodes, leaders, round-trip times and keyspaces at risk
    #[command(after_help = examples::STATUS)]
    Status(StatusArgs),
    #[command(flatten)]
    Operate(OperateCommand),
    /// List the nodes with their zones
    #[command(after_help = examples::MEMBERS)]
    Members,
    /// List and change the members as etcdctl does
    #[command(subcommand, after_help = examples::MEMBER)]
    Member(MemberCommand),
    /// Make another node the leader of the keyspace
    #[command(after_help = examples::MOVE_LEADER)]
    MoveLeader(MoveLeaderArgs),
    /// Show the health, status or data hash of each endpoint, as etcdctl does
    #[command(after_help = examples::ENDPOINT)]
    Endpoint(EndpointArgs),
    /// List or clear alarms
    #[command(subcommand, after_help = examples::ALARM)]
    Alarm(AlarmCommand),
    /// Free the disk space of all compacted versions now
    #[command(after_help = examples::DEFRAG)]
    Defrag(Targets),
    /// Copy keys to another cluster or keyspace, and follow their changes
    ///
    /// Either side can be etcd or Holdfast. Keys that exist on both sides are overwritten. Keys that only the
    /// destination has fail the command, unless --prune or --keep-extra is given. After the first copy, each revision is
    /// applied atomically. If the source compacts revisions that are not mirrored yet, the command fails; with --prune
    /// it compares all keys again.
    ///
    /// With --keep-revisions, each revision of the source becomes the same revision of the destination, and any other
    /// write to the destination stops the command. To fill an empty keyspace, it first puts and deletes the key
    /// `holdfastctl/mirror` in the source.
    #[command(after_help = examples::MIRROR, alias = "make-mirror")]
    Mirror(MirrorArgs),
    /// Verify the continuous or scheduled backups
    #[command(subcommand, after_help = backup::EXAMPLES)]
    Backup(BackupCommand),
    /// Save keyspaces to a file, check the file, and restore it
    #[command(subcommand, after_help = snapshot::EXAMPLES)]
    Snapshot(SnapshotCommand),
    /// Restore a keyspace from continuous or scheduled backups, as it was at a time or revision
    ///
    /// This command reads the backups directly. For S3 it needs AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. A keyspace
    /// that is being replaced keeps serving until the new data is loaded. If the command is interrupted, run it again.
    #[command(after_help = restore::EXAMPLES)]
    Restore(RestoreArgs),
    #[command(flatten)]
    Access(AccessCommand),
    /// Create a CA, and create or revoke certificates for nodes and clients
    #[command(after_help = cert::EXAMPLES)]
    Cert(CertArgs),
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
    /// Shows the new leader and the write latency of each keyspace, and what would break. A voter counts only if
    /// replication to it works. The command changes nothing.
    #[command(after_help = examples::WHAT_IF)]
    WhatIf(WhatIfArgs),
    /// Measure throughput and latency
    ///
    /// Every workload writes keys under a new random prefix and deletes them at the end, also after Ctrl-C. Their
    /// old versions take space until the next compaction. The workloads also run against etcd.
    #[command(after_help = examples::BENCH)]
    Bench(BenchCommand),
    /// Commands for tests and measurements
    #[command(subcommand, hide = true)]
    Debug(DebugCommand),
    /// Print a completion script for a shell
    #[command(after_help = examples::COMPLETIONS)]
    Completions {
        /// The shell
        shell: Shell,
    },
}

impl Command {
    /// Returns whether the command runs as a health check, for example with `--check`.
    pub fn is_check(&self) -> bool {
        match self {
            Self::Status(args) => args.check,
            Self::WhatIf(args) => args.check,
            Self::Operate(command) => command.is_check(),
            _ => false,
        }
    }

    /// Returns whether the command needs a connection to a cluster.
    pub fn connects(&self) -> bool {
        !matches!(
            self,
            Self::Cert(_)
                | Self::Snapshot(SnapshotCommand::Status { .. } | SnapshotCommand::Keygen { .. })
        )
    }

    /// Returns the default output format of the command.
    pub fn format(&self) -> Format {
        match self {
            Self::Status(_)
            | Self::Operate(_)
            | Self::Members
            | Self::Keyspace(_)
            | Self::Backup(_)
            | Self::Snapshot(_)
            | Self::Restore(_)
            | Self::Placement(_)
            | Self::WhatIf(_) => Format::of_state(),
            _ => Format::Plain,
        }
    }
}

#[cfg(test)]
mod tests;

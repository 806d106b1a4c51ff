//! Options, value parsers and help texts that the commands share, and the arguments of the simple commands.
//!
//! This module does not depend on `commands`. `cli` builds the command line from this module and `commands`.

mod bench;
pub mod examples;
mod global;
mod values;

use std::{ffi::OsString, time::Duration};

use clap::{Args as ClapArgs, ValueEnum};
use holdfast_client::{Delete, Get, Put, SortOrder, SortTarget};

pub use self::{
    bench::{BenchArgs, BenchCommand, BenchOf, Workload, ZonesArgs},
    global::{Global, WriteOut, name_and_password, tls_files},
    values::{bytes, duration, id, lease_id, number, ttl},
};
use crate::{encoding::Encoding, exit::Failure};

/// Applies command-line flags to a request builder.
pub trait SetIf: Sized {
    /// Calls the builder method `option` if `is_set` is true.
    fn set_if(self, is_set: bool, option: impl FnOnce(Self) -> Self) -> Self {
        if is_set { option(self) } else { self }
    }
}

impl<T> SetIf for T {}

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
    /// Builds the put request. Calls `stdin` for the value if the argument is missing or `-`.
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
        let put = Put::new(encoding.decode_arg(&self.key)?, value).lease(self.lease as i64);
        Ok(put
            .set_if(self.prev_kv, Put::prev_kv)
            .set_if(self.ignore_value, Put::ignore_value)
            .set_if(self.ignore_lease, Put::ignore_lease))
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
    /// Accept data that is at most this old (units: ms, s, m, h, d)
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
        Ok(get
            .set_if(self.prefix, Get::prefix)
            .set_if(self.from_key, Get::from_key)
            .set_if(self.keys_only, Get::keys_only)
            .set_if(self.count_only, Get::count_only)
            .set_if(self.consistency == Consistency::S, Get::serializable))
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
        Ok(delete
            .set_if(self.prefix, Delete::prefix)
            .set_if(self.from_key, Delete::from_key)
            .set_if(self.prev_kv, Delete::prev_kv))
    }
}

#[derive(Debug, ClapArgs)]
pub struct CompactArgs {
    /// The oldest revision that stays readable
    pub revision: i64,
    /// Wait until the node no longer needs the old versions
    #[arg(long)]
    pub physical: bool,
}

#[derive(Debug, ClapArgs)]
pub struct StatusArgs {
    /// List all findings. Exit with code 6 if anything is wrong, and with 1 if something could not be checked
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

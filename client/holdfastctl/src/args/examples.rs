//! The examples in the help. A test runs them in the order of the commands, on the zones of `holdfast dev`.

pub const PUT: &str = "Examples:
  holdfastctl put greeting hello
  printf 'from a pipe' | holdfastctl put greeting";

pub const GET: &str = "Examples:
  holdfastctl get greeting
  holdfastctl get greet --prefix --keys-only
  holdfastctl get greeting --max-staleness 5s -o json";

pub const DEL: &str = "Examples:
  holdfastctl del greeting
  holdfastctl del greeting/ --prefix";

pub const COMPACT: &str = "Examples:
  holdfastctl compact 2";

pub const STATUS: &str = "Examples:
  holdfastctl status
  holdfastctl status --check
  holdfastctl status --hash";

pub const MEMBERS: &str = "Examples:
  holdfastctl members -o json";

pub const MEMBER: &str = "Examples:
  holdfastctl member list -w table";

pub const MOVE_LEADER: &str = "Examples:
  holdfastctl move-leader 2";

pub const KEYSPACE: &str = "Examples:
  holdfastctl keyspace create demo --home zone-a --failover zone-b
  holdfastctl --keyspace demo put greeting hello
  holdfastctl keyspace alter demo --bytes-max 1GiB
  holdfastctl keyspace describe demo
  holdfastctl keyspace list
  holdfastctl keyspace drop demo --confirm demo --force";

pub const PLACEMENT: &str = "Examples:
  holdfastctl placement explain default
  holdfastctl placement history";

pub const WHAT_IF: &str = "Examples:
  holdfastctl what-if --lose zone-a,zone-b
  holdfastctl what-if --lose node-3 --check";

pub const BENCH: &str = "Examples:
  holdfastctl bench put --concurrency 16 --duration 1s
  holdfastctl bench fill --concurrency 16 --keys 100 --keep";

pub const BENCH_ZONES: &str = "Examples:
  holdfastctl bench zones --duration 200ms";

pub const COMPLETIONS: &str = "Examples:
  holdfastctl completions bash > holdfastctl.bash";

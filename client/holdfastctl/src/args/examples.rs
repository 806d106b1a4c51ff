//! The examples in the help texts. A test runs them against `holdfast dev`, in the order of the commands.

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

pub const WATCH: &str = "Examples:
  holdfastctl put jobs/1 print
  holdfastctl watch jobs/ --prefix --rev 2 --count 1
  holdfastctl watch jobs/1 --rev 2 --count 1 --exec 'echo $ETCD_WATCH_VALUE'
  echo 'watch jobs/1 --rev 2' | holdfastctl watch -i --count 1";

pub const LEASE: &str = "Examples:
  id=$(holdfastctl lease grant 60 | cut -d ' ' -f 2)
  holdfastctl put workers/7 ready --lease $id
  holdfastctl lease keep-alive $id --once
  holdfastctl lease timetolive $id --keys
  holdfastctl lease list
  holdfastctl lease revoke $id";

pub const LOCK: &str = "Examples:
  holdfastctl lock backup -- sh -c 'echo locked at revision $ETCD_LOCK_REV'";

pub const ELECT: &str = "Examples:
  holdfastctl elect cron host-1 -- holdfastctl elect cron --listen --count 1";

pub const STATUS: &str = "Examples:
  holdfastctl status
  holdfastctl status --check
  holdfastctl status --hash";

pub const MEMBERS: &str = "Examples:
  holdfastctl members -o json";

pub const MEMBER: &str = "To add a node as a learner, and to remove another:
  holdfastctl member add db4 --peer-urls http://10.0.4.5:2380 --learner
  holdfastctl member promote 4
  holdfastctl member remove 1

Examples:
  holdfastctl member list -w table";

pub const MOVE_LEADER: &str = "Examples:
  holdfastctl move-leader 2";

pub const ENDPOINT: &str = "Examples:
  holdfastctl endpoint health
  holdfastctl endpoint status --cluster -w table
  holdfastctl endpoint hashkv --cluster";

pub const ALARM: &str = "Examples:
  holdfastctl alarm list
  holdfastctl alarm disarm";

pub const DEFRAG: &str = "Examples:
  holdfastctl defrag --cluster";

pub const MIRROR: &str = "Examples:
  holdfastctl keyspace create copy
  holdfastctl mirror $HOLDFAST_ENDPOINTS --dest-keyspace copy --prune --once
  holdfastctl keyspace drop copy --confirm copy --force";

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

//! The command-line options for a tester's own program.

use std::time::Duration;

/// The flags of the harness's own load. A run with a program has none.
pub const LOAD_FLAGS: [&str; 8] = [
    "workload",
    "concurrency",
    "rate",
    "keys",
    "ops-per-key",
    "value-bytes",
    "timeout",
    "check-limit",
];

/// The options of `--exec`.
#[derive(clap::Args, Clone, Debug)]
pub struct ProgramArgs {
    /// Run this shell command in place of a workload. It finds the nodes in HOLDFAST_ENDPOINTS and
    /// ETCDCTL_ENDPOINTS, and its exit code decides the verdict
    #[arg(long, value_name = "COMMAND", conflicts_with_all = [
        "workload", "beside", "incident", "keyspaces", "backup", "expected", "stop_when_invalid", "log_mib_max",
        "needs_snapshot", "concurrency", "rate", "keys", "ops_per_key", "value_bytes", "timeout",
    ])]
    pub exec: Option<String>,
    /// The nemeses for applications hit only keys with this prefix [default: all keys]
    #[arg(long, value_name = "PREFIX", requires = "exec")]
    pub exec_prefix: Option<String>,
    /// How long the program may run on after --time. Then it gets SIGTERM
    #[arg(long, value_name = "TIME", requires = "exec", default_value = "30s", value_parser = humantime::parse_duration)]
    pub exec_grace: Duration,
    /// Make the run invalid if the harness sees unsafe behaviour of the program
    #[arg(long, requires = "exec")]
    pub fail_on_unsafe: bool,
}

impl ProgramArgs {
    /// Returns the arguments that repeat these options.
    pub fn arguments(&self) -> Vec<String> {
        let Some(command) = &self.exec else {
            return Vec::new();
        };
        let mut args = vec![
            format!("--exec={command}"),
            format!("--exec-grace={}ms", self.exec_grace.as_millis()),
        ];
        let prefix = self.exec_prefix.as_ref();
        args.extend(prefix.map(|prefix| format!("--exec-prefix={prefix}")));
        args.extend(self.fail_on_unsafe.then(|| "--fail-on-unsafe".to_owned()));
        args
    }
}

//! The command-line options for a tester's own program.

use std::time::Duration;

use crate::evidence::program::{HAZARD_NAMES, Hazard, UNREAD_CALLS};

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
    /// ETCDCTL_ENDPOINTS, and its exit code decides the verdict. Unsafe behaviour makes the run invalid too
    #[arg(long, value_name = "COMMAND", conflicts_with_all = [
        "workload", "beside", "incident", "keyspaces", "backup", "expected", "stop_when_invalid", "log_mib_max",
        "needs_snapshot", "concurrency", "rate", "keys", "ops_per_key", "value_bytes", "timeout",
    ])]
    pub exec: Option<String>,
    /// The nemeses for applications hit only keys with this prefix [default: all keys]
    #[arg(long, value_name = "PREFIX", requires = "exec")]
    pub exec_prefix: Option<String>,
    /// How long the program may run on after --time. Then it gets SIGTERM
    #[arg(long, value_name = "TIME", requires = "exec", default_value = "30s", value_parser = holdfast_units::time)]
    pub exec_grace: Duration,
    /// Has no effect, because unsafe behaviour always makes a run invalid. Scripts of testers pass it
    #[arg(long, requires = "exec", hide = true)]
    pub fail_on_unsafe: bool,
    /// Accept a known finding, for all keys or for those with a prefix. It is reported, and fails no run. `unread-calls`
    /// accepts calls that the harness cannot read. May be repeated
    #[arg(long, value_name = "FINDING[:PREFIX]", requires = "exec", value_parser = parse_accepted)]
    pub accept_unsafe: Vec<String>,
}

fn name_and_prefix(accepted: &str) -> (&str, &str) {
    accepted.split_once(':').unwrap_or((accepted, ""))
}

fn parse_accepted(text: &str) -> Result<String, String> {
    let (name, _) = name_and_prefix(text);
    if !HAZARD_NAMES.contains(&name) && text != UNREAD_CALLS {
        let names = HAZARD_NAMES.join(", ");
        return Err(format!("the findings are {names} and {UNREAD_CALLS}"));
    }
    Ok(text.to_owned())
}

impl ProgramArgs {
    /// Returns whether `--accept-unsafe` covers the hazard.
    pub fn accepts(&self, hazard: &Hazard) -> bool {
        let mut accepted = self.accept_unsafe.iter().map(|it| name_and_prefix(it));
        accepted.any(|(name, prefix)| hazard.name == name && hazard.key.starts_with(prefix))
    }

    /// Returns whether `--accept-unsafe` covers the calls that the harness cannot read.
    pub fn accepts_unread_calls(&self) -> bool {
        self.accept_unsafe.iter().any(|it| it == UNREAD_CALLS)
    }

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
        args.extend(
            self.accept_unsafe
                .iter()
                .map(|it| format!("--accept-unsafe={it}")),
        );
        args
    }
}

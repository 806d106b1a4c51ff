//! The sections `[console]` and `[traces]`.

use holdfast_settings::value;
use serde::{Deserialize, Serialize};

/// The web console.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ConsoleConfig {
    /// Further host names under which browsers reach this node without TLS.
    #[serde(deserialize_with = "value::list")]
    pub hosts: Vec<String>,
}

/// OpenTelemetry traces.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TracesConfig {
    /// The URL of a collector that takes OTLP over gRPC. Empty means no traces.
    pub to: String,
    /// One in so many requests is traced, unless its client has decided.
    #[serde(deserialize_with = "value::number")]
    pub sample_one_in: u64,
}

impl Default for TracesConfig {
    fn default() -> Self {
        Self {
            to: String::new(),
            sample_one_in: 1000,
        }
    }
}

impl ConsoleConfig {
    /// The field, value and remedy of each broken rule.
    pub(crate) fn problems(&self) -> Vec<(&'static str, String, &'static str)> {
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
        let wrong = self.hosts.iter().filter(|it| !it.chars().all(is_allowed));
        let remedy = "must be host names without scheme and port, such as kv.example.com";
        wrong
            .map(|host| ("console.hosts", host.clone(), remedy))
            .collect()
    }
}

impl TracesConfig {
    /// The field, value and remedy of each broken rule.
    pub(crate) fn problems(&self) -> Vec<(&'static str, String, &'static str)> {
        let mut problems = Vec::new();
        if !self.to.is_empty() && !self.to.starts_with("http://") {
            let remedy =
                "must be the URL of an OTLP collector without TLS, such as http://localhost:4317";
            problems.push(("traces.to", self.to.clone(), remedy));
        }
        if self.sample_one_in == 0 {
            let remedy = "must be at least 1";
            problems.push(("traces.sample_one_in", "0".to_owned(), remedy));
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use crate::Config;

    #[test]
    fn a_wrong_field_is_named() {
        let wrong = |text: &str| {
            let config = Config::from_toml(text).unwrap();
            let problems = [config.console.problems(), config.traces.problems()];
            problems.concat().first().map(|problem| problem.0)
        };
        assert_eq!(wrong("traces.to = 'http://localhost:4317'"), None);
        assert_eq!(wrong("traces.to = 'localhost:4317'"), Some("traces.to"));
        let never = wrong("traces.sample_one_in = 0");
        assert_eq!(never, Some("traces.sample_one_in"));
        assert_eq!(wrong("console.hosts = 'kv, kv.example.com'"), None);
        assert_eq!(wrong("console.hosts = ['kv:2379']"), Some("console.hosts"));
    }
}

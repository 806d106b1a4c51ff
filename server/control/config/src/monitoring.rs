//! The sections `[console]` and `[traces]`.

use crate::setting::section;

section! {
    /// The web console.
    pub struct ConsoleConfig in "console" {
        /// Further host names under which browsers may use this node without TLS, such as that of a proxy. May be
        /// repeated.
        hosts: Vec<String> = Vec::new(), Domains, "console-hosts", "none";
    }
}

section! {
    /// OpenTelemetry traces.
    pub struct TracesConfig in "traces" {
        /// URL of an OpenTelemetry collector that takes OTLP over gRPC, such as http://localhost:4317.
        to: String = String::new(), Text, "traces-to", "no traces";
        /// Trace one in N KV requests. A request with the metadata traceparent follows its client's decision.
        sample_one_in: u64 = 1000, Integer, "traces-sample-one-in";
    }
}

impl ConsoleConfig {
    /// Returns the field, value and remedy of each invalid setting.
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
    /// Returns the field, value and remedy of each invalid setting.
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

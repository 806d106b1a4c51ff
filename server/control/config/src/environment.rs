//! Reads settings from environment variables.
//!
//! A variable `HOLDFAST_*` that no program reads is refused, like an unknown key of the file: it may ask for a
//! protection. It is not obeyed either, since that could point a node at another data directory or cluster.

use std::collections::BTreeMap;

use super::error::Problem;
use super::etcd_flags;
use super::settings::{SETTINGS, Setting};

/// The variables that are no settings but may be in a node's environment, without `HOLDFAST_`. A name that ends
/// with `_` is a prefix.
const OTHER_VARIABLES: &[&str] = &[
    // The name of the configuration file.
    "CONFIG",
    // holdfastctl and the proxy.
    "CACERT",
    "CERT",
    "DEST_",
    "ENDPOINTS",
    "IDENTITY",
    "KEY",
    "KEYSPACE",
    "PASSWORD",
    "PASSWORD_FILE",
    "USER",
    "ZONE",
    // The harness and the tests.
    "BIN",
    "FAULTS_URL",
    "FUZZ_",
    "JEPSEN_",
    "PLACEMENT_SEED",
    "PLANTED_BUG",
    "SEED",
    "TEST_",
];

type Environment = BTreeMap<String, String>;

/// Returns the value of a setting's variable. An empty variable counts as not set.
///
/// The exception is the list of keyspace domains. An empty value is the way to turn its default off.
pub(super) fn value<'a>(environment: &'a Environment, setting: &Setting) -> Option<&'a String> {
    let text = environment.get(&setting.variable())?;
    (!text.trim().is_empty() || setting.name == "keyspace_domains").then_some(text)
}

/// Returns a problem for each variable that must not be ignored, and adds a warning for each other probable mistake.
/// `is_given` says whether a setting has a value from any source.
pub(super) fn check(
    environment: &Environment,
    is_given: impl Fn(&Setting) -> bool,
    warnings: &mut Vec<String>,
) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (name, text) in environment {
        let is_empty = text.trim().is_empty();
        if let Some(setting) = SETTINGS.iter().find(|setting| setting.variable() == *name) {
            if is_empty && value(environment, setting).is_some() {
                warnings.push(format!("the environment variable {name} is empty, which means an empty list; unset it to get the default"));
            }
            continue;
        }
        let Some((program @ ("HOLDFAST" | "ETCD"), rest)) = name.split_once('_') else {
            continue;
        };
        if is_empty || is_of_kubernetes(name, text) {
            continue;
        }
        let flag = rest.to_lowercase().replace('_', "-");
        let meant = setting_like(&flag);
        let missing = meant.filter(|setting| !is_given(setting));
        let advice = meant
            .map(|setting| format!("use {}", setting.variable()))
            .or_else(|| etcd_flags::tip(&flag).map(str::to_owned));
        let (is_refused, deserves_warning) = if program == "ETCD" {
            // Other software may use these names. Only a port that would stay open is a reason to refuse.
            let protects = |setting: &Setting| setting.section == "tls";
            (missing.is_some_and(protects) && text != "false", true)
        } else {
            (
                !is_of_other_program(rest),
                rest == "ZONE" && missing.is_some(),
            )
        };
        if is_refused {
            problems.push(Problem {
                field: name.clone(),
                // The value may be a secret.
                value: "…".to_owned(),
                remedy: format!(
                    "this environment variable is no setting; {}",
                    advice.unwrap_or_else(|| "unset it, or see `holdfast start --help`".to_owned())
                ),
                origin: None,
            });
        } else if let Some(advice) = advice.filter(|_| deserves_warning) {
            warnings.push(format!(
                "the environment variable {name} is ignored: {advice}"
            ));
        }
    }
    problems
}

/// Returns the setting that has this name as its flag, as its flag in etcd, or as its key in the file.
fn setting_like(flag: &str) -> Option<&'static Setting> {
    SETTINGS.iter().find(|setting| {
        setting.flag == flag
            || etcd_flags::alias(setting.flag) == Some(flag)
            || setting.name.replace('_', "-") == flag
    })
}

fn is_of_other_program(name: &str) -> bool {
    let matches =
        |other: &&str| name == *other || (other.ends_with('_') && name.starts_with(other));
    OTHER_VARIABLES.iter().any(matches)
}

/// Returns whether Kubernetes sets this variable for a Service. Its name can be anything, such as `holdfast-tls`.
fn is_of_kubernetes(name: &str, text: &str) -> bool {
    let is_port = text.parse::<u16>().is_ok();
    let is_link = ["tcp://", "udp://", "sctp://"]
        .iter()
        .any(|it| text.starts_with(it));
    // Such as HOLDFAST_PORT_2379_TCP_ADDR.
    let names_port = name
        .split("_PORT_")
        .skip(1)
        .any(|rest| rest.starts_with(|it: char| it.is_ascii_digit()));
    name.ends_with("_SERVICE_HOST")
        || (name.contains("_SERVICE_PORT") && is_port)
        || (name.ends_with("_PORT") && is_link)
        || names_port
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_refused(name: &str, text: &str) -> bool {
        let environment = Environment::from([(name.to_owned(), text.to_owned())]);
        !check(&environment, |_| false, &mut Vec::new()).is_empty()
    }

    #[test]
    fn each_misspelling_of_each_setting_is_refused() {
        let is_setting = |name: &str| SETTINGS.iter().any(|it| it.variable() == name);
        for setting in SETTINGS {
            let right = setting.variable();
            assert!(!is_refused(&right, "1"), "{right}");
            let mut wrong = vec![format!("{right}S")];
            let letters = "HOLDFAST_".len()..right.len();
            wrong.extend(letters.map(|at| [&right[..at], &right[at + 1..]].concat()));
            if setting.section == "tls" {
                let like_flag = setting.flag.to_uppercase().replace('-', "_");
                wrong.extend(["HOLDFAST", "ETCD"].map(|it| format!("{it}_{like_flag}")));
            }
            for name in wrong.iter().filter(|name| !is_setting(name)) {
                assert!(is_refused(name, "1"), "{name}");
                assert!(!is_refused(name, ""), "{name}");
            }
        }
    }

    #[test]
    fn the_variables_of_any_service_are_accepted() {
        for service in [
            "HOLDFAST",
            "HOLDFAST_TLS",
            "HOLDFAST_NODE_1",
            "HOLDFAST_PORT_A",
            "ETCD",
        ] {
            for (suffix, text) in [
                ("SERVICE_HOST", "10.0.0.1"),
                ("SERVICE_PORT", "2379"),
                ("SERVICE_PORT_CLIENT", "2379"),
                ("PORT", "tcp://10.0.0.1:2379"),
                ("PORT_2379_TCP", "tcp://10.0.0.1:2379"),
                ("PORT_2379_TCP_PROTO", "tcp"),
                ("PORT_2380_UDP_PORT", "2380"),
                ("PORT_2379_TCP_ADDR", "10.0.0.1"),
            ] {
                assert!(
                    !is_refused(&format!("{service}_{suffix}"), text),
                    "{service}_{suffix}"
                );
            }
        }
        assert!(is_refused("HOLDFAST_PORT", "2379"));
    }
}

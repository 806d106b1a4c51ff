//! Merges the sources of the configuration.
//!
//! The file, the environment and the flags become one TOML table, which is parsed into a [`Config`]. So every value
//! is parsed the same way, and an unknown field is refused from any source.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use holdfast_settings::{FileError, expand_home};

use super::{
    environment,
    error::{ConfigError, Origin, Problem},
    sections::Config,
    settings::{SETTINGS, Setting},
};
use crate::limits;

/// The configuration sources that override the defaults.
#[derive(Debug, Clone, Default)]
pub struct Given {
    /// The configuration file.
    pub file: Option<PathBuf>,
    /// Variables of the environment, by name. `HOLDFAST_*` is read; `ETCD_*` is only checked for mistakes.
    pub environment: BTreeMap<String, String>,
    /// Flags, by name without the dashes. The values of a repeated flag are joined by commas.
    pub flags: BTreeMap<String, String>,
}

/// Merges all sources, fills in derived values and checks every rule.
pub fn load(given: &Given) -> Result<Config, ConfigError> {
    load_with_warnings(given, &mut Vec::new())
}

/// Works like [`load`], and adds probable mistakes to `warnings`. It does so on failure too, because a warning may
/// explain the error.
pub fn load_with_warnings(
    given: &Given,
    warnings: &mut Vec<String>,
) -> Result<Config, ConfigError> {
    let mut table = toml::Table::new();
    let mut origins: BTreeMap<String, Origin> = BTreeMap::new();
    if let Some(path) = &given.file {
        let file = expand_home(path);
        warnings.extend(file.warning);
        table = read_file(&file.path)?;
        for setting in SETTINGS {
            let section = table.get(setting.section).and_then(toml::Value::as_table);
            if section.is_some_and(|section| section.contains_key(setting.name)) {
                origins.insert(setting.field(), Origin::File(path.clone()));
            }
        }
    }
    let mut problems = Vec::new();
    for setting in SETTINGS {
        // Apply the environment variable first, so that the flag overrides it.
        let variable = setting.variable();
        let flag = format!("--{}", setting.flag);
        for (text, origin) in [
            (
                environment::value(&given.environment, setting),
                Origin::Environment(variable),
            ),
            (given.flags.get(setting.flag), Origin::Flag(flag)),
        ] {
            let Some(text) = text else { continue };
            match setting.kind.parse(text) {
                Ok(value) => insert(&mut table, setting, value),
                Err(remedy) => problems.push(Problem {
                    field: setting.field(),
                    value: text.clone(),
                    remedy,
                    origin: Some(origin.clone()),
                }),
            }
            origins.insert(setting.field(), origin);
        }
    }
    let is_given = |setting: &Setting| origins.contains_key(&setting.field());
    problems.extend(environment::check(&given.environment, is_given, warnings));
    if !problems.is_empty() {
        return Err(ConfigError::Invalid(problems));
    }
    let https_addresses = https_addresses(&table);
    let mut config: Config = table.try_into().map_err(|error: toml::de::Error| {
        ConfigError::Invalid(vec![Problem {
            field: "configuration".to_owned(),
            value: String::new(),
            remedy: error.message().to_owned(),
            origin: None,
        }])
    })?;
    let data_dir = expand_home(&config.node.data_dir);
    config.node.data_dir = data_dir.path;
    warnings.extend(data_dir.warning);
    for path in config
        .tls
        .paths_mut()
        .into_iter()
        .chain([&mut config.audit.to])
    {
        let expanded = expand_home(path);
        *path = expanded.path;
        warnings.extend(expanded.warning);
    }
    let tls = &config.tls;
    for ((field, value), (has_tls, flag)) in https_addresses.into_iter().zip([
        (tls.serves_clients(), "--cert-file"),
        (tls.serves_peers(), "--peer-cert-file"),
    ]) {
        if let Some(value) = value.filter(|_| !has_tls) {
            return Err(ConfigError::Invalid(vec![Problem {
                origin: Some(origin_of(&origins, &field)),
                field,
                value,
                remedy: format!("asks for TLS, which needs {flag}"),
            }]));
        }
    }
    raise_dependent_defaults(&mut config, |field| origins.contains_key(field));
    let resolved = config
        .clone()
        .resolve()
        .or_else(|error| with_short_timers(config, &origins, warnings).ok_or(error));
    let config = resolved.map_err(|error| match error {
        ConfigError::Invalid(mut problems) => {
            for problem in &mut problems {
                problem.origin = Some(origin_of(&origins, &problem.field));
            }
            ConfigError::Invalid(problems)
        }
        other => other,
    })?;
    warnings.extend(config.warnings());
    Ok(config)
}

/// Raises the defaults that are too small for a setting that was given.
fn raise_dependent_defaults(config: &mut Config, is_given: impl Fn(&str) -> bool) {
    let raise = |field: &str, value: &mut u64, min: u64| {
        if !is_given(field) {
            *value = min.max(*value);
        }
    };
    let (raft, storage) = (&mut config.raft, &mut config.storage);
    // Cap the request size, so that a value above its limit does not also cause errors about other settings.
    let request_bytes = (config.limits.request_bytes_max as u64).min(limits::REQUEST_BYTES_CEILING);
    let two_requests = (2 * request_bytes).next_multiple_of(limits::LOG_SEGMENT_BYTES_MIN);
    raise(
        "storage.log_segment_bytes",
        &mut storage.log_segment_bytes,
        two_requests,
    );
    let two_segments = storage.log_segment_bytes.saturating_mul(2);
    raise("raft.log_bytes_max", &mut raft.log_bytes_max, two_segments);
    // `holdfast start` refuses etcd's `--election-timeout`, so a long heartbeat interval must raise the default timeouts.
    let heartbeat_ms = raft.heartbeat_interval_ms;
    if heartbeat_ms.saturating_mul(2) >= raft.election_timeout_min_ms
        && !is_given("raft.election_timeout_min_ms")
    {
        raft.election_timeout_min_ms = heartbeat_ms.saturating_mul(3);
        let longest_ms = heartbeat_ms.saturating_mul(5);
        raise(
            "raft.election_timeout_max_ms",
            &mut raft.election_timeout_max_ms,
            longest_ms,
        );
    }
}

/// Returns the client and the peer address as written, if they contain `https://`. Parsing removes the scheme.
fn https_addresses(table: &toml::Table) -> [(String, Option<String>); 2] {
    ["client_addr", "peer_addr"].map(|name| {
        let value = table.get("node").and_then(|node| node.get(name));
        let text = value.map(|value| value.as_str().map_or(value.to_string(), str::to_owned));
        let text = text.filter(|text| text.to_lowercase().contains("https://"));
        (format!("node.{name}"), text)
    })
}

/// Fills the unset Raft timers with their deprecated, short defaults, if that makes the configuration valid.
///
/// Existing installations may set one short timer and rely on these values for the others.
fn with_short_timers(
    mut config: Config,
    origins: &BTreeMap<String, Origin>,
    warnings: &mut Vec<String>,
) -> Option<Config> {
    let raft = &mut config.raft;
    let mut filled = Vec::new();
    for (field, value, ms) in [
        (
            "raft.heartbeat_interval_ms",
            &mut raft.heartbeat_interval_ms,
            40,
        ),
        (
            "raft.election_timeout_min_ms",
            &mut raft.election_timeout_min_ms,
            100,
        ),
        (
            "raft.election_timeout_max_ms",
            &mut raft.election_timeout_max_ms,
            160,
        ),
    ] {
        if !origins.contains_key(field) {
            *value = ms;
            filled.push(format!("{field} = {ms}"));
        }
    }
    let config = config.resolve().ok()?;
    warnings.push(format!(
        "the given Raft timers are too short for the defaults of the others, so the node uses {}; \
         this is deprecated: set all Raft timers or none",
        filled.join(", ")
    ));
    Some(config)
}

/// Returns the source of a field. An item of a list has the source of the list.
fn origin_of(origins: &BTreeMap<String, Origin>, field: &str) -> Origin {
    let field = field.split('[').next().unwrap_or(field);
    origins.get(field).cloned().unwrap_or(Origin::Default)
}

/// Reads the file into a table. It first parses the file as a [`Config`], because only those errors have line numbers.
fn read_file(path: &Path) -> Result<toml::Table, ConfigError> {
    let bytes = std::fs::read(path).map_err(|source| ConfigError::Unreadable {
        path: path.to_owned(),
        source,
    })?;
    let refused = |error: FileError| ConfigError::File {
        path: path.to_owned(),
        message: error.to_string(),
    };
    holdfast_settings::parse::<Config>(&bytes).map_err(refused)?;
    holdfast_settings::parse(&bytes).map_err(refused)
}

fn insert(table: &mut toml::Table, setting: &Setting, value: toml::Value) {
    let section = table
        .entry(setting.section)
        .or_insert_with(|| toml::Value::Table(toml::Table::new()));
    if let toml::Value::Table(section) = section {
        section.insert(setting.name.to_owned(), value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::flags;

    #[test]
    fn defaults_follow_the_settings_that_they_depend_on() {
        let node = [("id", "1"), ("zone", "a"), ("data-dir", "data")];
        let with = |more: &[(&str, &str)]| load(&flags(&[&node, more].concat()));
        for (request, segment_mib) in [
            ("2MiB", 16),
            ("10485760", 20),
            ("10485761", 21),
            ("16MiB", 32),
        ] {
            let config = with(&[("request-bytes-max", request)]).unwrap();
            assert_eq!(config.storage.log_segment_bytes, segment_mib << 20);
        }
        with(&[("log-segment-bytes", "1GiB")]).unwrap();
        let raft = with(&[("heartbeat-interval-ms", "2000")]).unwrap().raft;
        assert_eq!(raft.election_timeout_min_ms, 6_000);
        assert_eq!(raft.election_timeout_max_ms, 10_000);
        let given = with(&[
            ("request-bytes-max", "10MiB"),
            ("log-segment-bytes", "16MiB"),
        ]);
        assert!(
            given
                .unwrap_err()
                .to_string()
                .contains("give 20 MiB or more")
        );
    }
}

//! Turns the values of etcd's flags into flags of `holdfast start`, and loads those.

mod certificates;

use std::{collections::BTreeMap, path::Path};

use holdfast_settings::value::split;

use super::{
    CommandLine, ports,
    sources::{Value, Values},
    urls,
};
use crate::{
    Config, ConfigError, Defaulted, Given, LogConfig, Origin, Problem,
    etcd_directory::EtcdDirectory,
    etcd_flags::Effect,
    load_with_warnings, name_problem,
    settings::{SETTINGS, Setting},
};

/// Loads the configuration of a node that runs as `etcd`. `is_member` says whether a data directory belongs to a
/// cluster. Each ignored flag adds one warning.
pub fn load(
    line: &CommandLine,
    environment: &BTreeMap<String, String>,
    is_member: impl Fn(&Path) -> bool,
    warnings: &mut Vec<String>,
) -> Result<Config, ConfigError> {
    let mut values = line.values(environment, warnings)?;
    ports::choose(&mut values).map_err(|problem| ConfigError::Invalid(vec![problem]))?;
    let mut own_variables = environment.clone();
    own_variables.retain(|name, text| !name.starts_with("ETCD_") && !text.trim().is_empty());
    let mut translation = Translation {
        values: &values,
        given: Given {
            file: None,
            environment: own_variables,
            flags: line.own.clone(),
        },
        origins: BTreeMap::new(),
        is_member: false,
        problems: Vec::new(),
        warnings,
    };
    translation.by_table();
    translation.units_and_words();
    translation.client_urls();
    let defaulted = translation.membership();
    translation.identity(is_member);
    translation.certificates();
    translation.refusals();
    let mut config = translation.finish()?;
    if config.cluster.joins() {
        config.defaulted = defaulted;
    }
    Ok(config)
}

fn setting(flag: &str) -> &'static Setting {
    let found = SETTINGS.iter().find(|setting| setting.flag == flag);
    found.expect("a translation names only flags of `holdfast start`")
}

struct Translation<'a> {
    values: &'a Values,
    given: Given,
    /// The source of each translated setting's value, by field. Error messages name that source, not the translated
    /// flag.
    origins: BTreeMap<String, Origin>,
    /// Whether the data directory already belongs to a cluster.
    is_member: bool,
    problems: Vec<Problem>,
    warnings: &'a mut Vec<String>,
}

impl<'a> Translation<'a> {
    fn value(&self, name: &str) -> Option<&'a Value> {
        self.values.get(name)
    }

    /// Returns the current value of a setting, from the flags so far or from its environment variable.
    fn current(&self, flag: &str) -> Option<String> {
        let of_variable = self.given.environment.get(&setting(flag).variable());
        self.given.flags.get(flag).or(of_variable).cloned()
    }

    /// Sets a flag of `holdfast start` to `text`, which is derived from etcd's flag `source`. Without a source, `text`
    /// is etcd's default, and does not override Holdfast's environment variable.
    fn set(&mut self, flag: &str, text: impl Into<String>, source: Option<&Value>) {
        if self.given.flags.contains_key(flag) || (source.is_none() && self.current(flag).is_some())
        {
            return;
        }
        self.given.flags.insert(flag.to_owned(), text.into());
        let origin = source.map_or(Origin::Default, |value| value.origin.clone());
        self.origins.insert(setting(flag).field(), origin);
    }

    fn ignore(&mut self, value: &Value, why: &str) {
        let (name, origin) = (value.flag.name, &value.origin);
        self.warnings
            .push(format!("{name} ({origin}) is ignored: {why}"));
    }

    /// Refuses each etcd flag whose guarantee this node cannot give, unless the flag has no effect in etcd either.
    fn refusals(&mut self) {
        let addresses = self.current("client-addr").unwrap_or_default();
        let has_only_tls =
            split(&addresses).all(urls::has_tls) && self.current("plain-client-urls").is_none();
        for (name, value) in self.values {
            let Effect::Refused(why) = value.flag.row.effect else {
                continue;
            };
            if value.is_off() {
                continue;
            }
            if name.starts_with("discovery") && self.is_member {
                self.ignore(value, "this member knows its cluster");
            } else if *name == "host-whitelist" && has_only_tls {
                self.ignore(value, "it applies only to clients without TLS");
            } else {
                self.problems.push(value.problem(why));
            }
        }
    }

    fn by_table(&mut self) {
        for (name, value) in self.values {
            match value.flag.row.effect {
                Effect::Same => self.set(name, &value.text, Some(value)),
                Effect::Renamed(flag) => self.set(flag, &value.text, Some(value)),
                Effect::Derived(_) | Effect::Refused(_) => {}
                Effect::Ignored(why) => self.ignore(value, why),
            }
        }
        self.set("dual-stack", "true", None);
        self.set("etcd-version", "newest", None);
        self.set("etcd-snapshot-format", "etcd", None);
        if let Some(path) = self.given.environment.remove("HOLDFAST_CONFIG") {
            self.problems.push(Problem {
                field: "HOLDFAST_CONFIG".to_owned(),
                value: path,
                remedy: "only `holdfast start` reads that file: use flags or HOLDFAST_* variables"
                    .to_owned(),
                origin: None,
            });
        }
    }

    /// Translates the flags that `holdfast start` has too, but with other units or value names.
    fn units_and_words(&mut self) {
        if let Some(value) = self.value("watch-progress-notify-interval") {
            // Only the YAML file can have a number without a unit, which means nanoseconds.
            let of_nanoseconds = value
                .text
                .replace('_', "")
                .parse()
                .map(|ns: u64| ns.div_ceil(1_000_000).to_string());
            let text = of_nanoseconds.unwrap_or(value.text.clone());
            self.set(value.flag.name, text, Some(value));
        }
        if let Some(value) = self.value("wal-dir") {
            self.ignore(value, "only an import reads it. The Raft log is in log/ of the data directory; mount its disk there");
        }
        if let Some(value) = self.value("quota-backend-bytes") {
            let is_negative = value.text.parse().is_ok_and(|bytes: i64| bytes < 0);
            let text = if is_negative { "0" } else { &value.text };
            self.set("default-bytes-max", text, Some(value));
        }
        let source = self.value("log-format");
        let format = match source.map_or("json", |it| &it.text) {
            "json" => "etcd",
            "console" => "plain",
            other => other,
        };
        self.set("log-format", format, source);
        if let Some(value) = self.value("log-outputs") {
            // systemd sends standard error to its journal.
            let outputs = split(&value.text).map(|it| match it {
                "default" | "systemd/journal" => "stderr",
                other => other,
            });
            self.set(
                "log-outputs",
                Vec::from_iter(outputs).join(","),
                Some(value),
            );
        }
        if let Some(value) = self.value("log-level") {
            // Start from the default log filter, which silences libraries.
            let usual = LogConfig::default().level;
            let filter = match value.text.to_lowercase().as_str() {
                "debug" => format!("{usual},holdfast=debug"),
                "info" => usual,
                "warn" => usual.replacen("info", "warn", 1),
                "dpanic" | "panic" | "fatal" => "error".to_owned(),
                _ => value.text.clone(),
            };
            self.set("log-level", filter, Some(value));
        }
    }

    /// Returns the best URL of a list, and warns if others are ignored.
    fn one_url(&mut self, value: &'a Value) -> &'a str {
        let url = urls::best(split(&value.text)).unwrap_or(&value.text);
        if split(&value.text).any(|other| other != url) {
            let (name, origin) = (value.flag.name, &value.origin);
            let warning = format!("{name} ({origin}) has several URLs, and only {url} is used");
            self.warnings.push(warning);
        }
        url
    }

    /// In etcd, each URL's scheme decides on TLS. In Holdfast, a certificate enables TLS on all addresses not marked as
    /// plain.
    fn client_urls(&mut self) {
        let source = self.value("listen-client-urls");
        let listed = source.map_or("http://localhost:2379", |value| &value.text);
        let of_http = self.value("listen-client-http-urls");
        let of_http = of_http.map_or("", |value| &value.text);
        let all = Vec::from_iter(split(listed).chain(split(of_http)));
        let has_tls = all.iter().any(|url| urls::has_tls(url));
        let is_plain = |url: &&str| has_tls && url.to_lowercase().starts_with("http://");
        let (plain, others): (Vec<&str>, Vec<&str>) = all.iter().copied().partition(is_plain);
        let source = source.or(self.value("listen-client-http-urls"));
        self.set("client-addr", others.join(","), source);
        if !plain.is_empty() {
            self.set("plain-client-urls", plain.join(","), source);
        }
        if let Some(value) = self.value("advertise-client-urls") {
            let url = urls::advertised(self.one_url(value));
            self.set("advertise-client-url", url, Some(value));
        }
    }

    /// Translates the peer URLs to listen on, and returns the URL that is most usable from other machines.
    fn peer_addresses(&mut self) -> &'a str {
        let source = self.value("listen-peer-urls");
        let listed = source.map_or("http://localhost:2380", |value| &value.text);
        let best = urls::best(split(listed)).unwrap_or(listed);
        self.set("peer-addr", best, source);
        let mut others = Vec::new();
        for url in split(listed).filter(|url| *url != best) {
            if urls::scheme(url) == urls::scheme(best) {
                others.push(url);
            } else {
                self.warnings.push(format!(
                    "{url} in listen-peer-urls is ignored: all peer URLs need the scheme of {best}"
                ));
            }
        }
        if !others.is_empty() {
            self.set("extra-peer-addrs", others.join(","), source);
        }
        best
    }

    /// Selects etcd's rules for members. Returns for which values [`Self::identity`] must choose a default.
    fn membership(&mut self) -> Defaulted {
        self.set("all-vote", "true", None);
        // In etcd, a member that is cut off from the quorum still answers serializable reads of authenticated users.
        self.set("auth-serve-stale-rights", "true", None);
        // Holdfast's own `--advertise-peer-url` takes effect at each start, so the peer URLs are fixed only without it.
        if self.current("advertise-peer-url").is_none() {
            self.set("fixed-peer-urls", "true", None);
        }
        let has_zone = self.given.environment.contains_key("HOLDFAST_ZONE");
        Defaulted {
            name: self.value("name").is_none() && self.current("name").is_none(),
            zone: !has_zone && self.current("zone").is_none(),
        }
    }

    /// Translates the node's name, zone, data directory and cluster membership.
    fn identity(&mut self, is_member: impl Fn(&Path) -> bool) {
        let source = self.value("name");
        self.set("name", source.map_or("default", |it| &it.text), source);
        let name = self.current("name").unwrap_or_default();
        let zone = self.given.environment.get("HOLDFAST_ZONE");
        self.set("zone", zone.unwrap_or(&name).clone(), None);

        let source = self.value("data-dir");
        let default = format!("{name}.etcd");
        self.set("data-dir", source.map_or(&default, |it| &it.text), source);
        let data_dir = self.current("data-dir").unwrap_or_default();
        self.is_member = is_member(Path::new(&data_dir));
        if let Err(problem) = self.cluster(&name, self.is_member) {
            self.problems.push(problem);
        }
    }

    /// Translates the peer URLs and returns the advertised one. `listed` is the node's URL in the list of members.
    fn peer_urls(&mut self, listed: Option<&String>) -> String {
        let listening = self.peer_addresses();
        let source = self.value("initial-advertise-peer-urls");
        let url = match (source, listed) {
            (Some(value), Some(listed)) if split(&value.text).any(|url| url == listed) => listed,
            (Some(value), _) => self.one_url(value),
            (None, Some(listed)) => listed,
            (None, None) => listening,
        };
        self.set("advertise-peer-url", urls::advertised(url), source);
        self.current("advertise-peer-url").unwrap_or_default()
    }

    fn cluster(&mut self, name: &str, is_member: bool) -> Result<(), Problem> {
        let source = self.value("initial-cluster");
        let listed = source.map(|it| urls::members(&it.text).map_err(|why| it.problem(why)));
        let listed = listed.transpose()?;
        let own_url = self.peer_urls(listed.as_ref().and_then(|members| members.get(name)));
        let members = listed.unwrap_or_else(|| BTreeMap::from([(name, own_url)]));
        let joins = match self.value("initial-cluster-state") {
            Some(state) if state.text == "existing" => true,
            Some(state) if state.text != "new" => {
                return Err(state.problem("must be new or existing"));
            }
            _ => self.current("join").is_some(),
        };
        // Installers change the `initial-*` flags of a running member, and give a joining member no cluster token.
        if joins || is_member {
            let peers = Vec::from_iter(members.into_values());
            self.set("join-peers", peers.join(","), source);
            self.set("cluster-name", "", None);
            return Ok(());
        }
        // The ids follow from the set of names. All founders need the same list, so it uses each name as the zone.
        let ids = || (1..).zip(&members);
        let Some((id, _)) = ids().find(|(_, (listed, _))| **listed == name) else {
            let source = source.expect("the default list has this node");
            return Err(source.problem(format!("lacks this node, whose --name is {name}")));
        };
        self.set("id", id.to_string(), None);
        let founders = ids().map(|(id, (name, url))| format!("{id}={name}={url}="));
        self.set(
            "initial-cluster",
            Vec::from_iter(founders).join(","),
            source,
        );
        let source = self.value("initial-cluster-token");
        let token = source.map_or(EtcdDirectory::DEFAULT_TOKEN, |value| &value.text);
        self.set("cluster-name", cluster_name(token), source);
        Ok(())
    }

    fn finish(self) -> Result<Config, ConfigError> {
        if !self.problems.is_empty() {
            return Err(ConfigError::Invalid(self.problems));
        }
        let mut loaded = load_with_warnings(&self.given, self.warnings);
        if let Ok(config) = &mut loaded {
            config.etcd_directory = Some(etcd_directory(self.values));
        }
        // The founders must know each other's names from the start, because their certificates may identify them only
        // by name.
        for founder in loaded
            .iter_mut()
            .flat_map(|config| &mut config.cluster.members)
        {
            founder.name = Some(founder.zone.clone());
        }
        if let Err(ConfigError::Invalid(problems)) = &mut loaded {
            for problem in problems {
                let field = problem.field.split('[').next().unwrap_or_default();
                problem.origin = self.origins.get(field).cloned().or(problem.origin.take());
            }
        }
        loaded
    }
}

fn etcd_directory(values: &Values) -> EtcdDirectory {
    let given = |name: &str| values.get(name).filter(|value| !value.is_off());
    EtcdDirectory {
        wal_dir: given("wal-dir").map(|value| value.text.clone().into()),
        is_only_founder: given("force-new-cluster").is_some(),
        cluster_name: given("initial-cluster-token").map(|value| cluster_name(&value.text)),
    }
}

/// Returns the name of the cluster for a token. A token that is no valid name becomes its checksum.
fn cluster_name(token: &str) -> String {
    match name_problem(token) {
        None => token.to_owned(),
        Some(_) => format!("etcd-{:08x}", crc32c::crc32c(token.as_bytes())),
    }
}

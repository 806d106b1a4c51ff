//! Reads the values of etcd's flags from the command line, the environment and the YAML file.
//!
//! As in etcd, a flag has one or two dashes, an empty value counts as not set, and the file replaces the other sources.

use std::{collections::BTreeMap, fs::File, io::Read, path::Path};

use serde_norway::{Mapping, Value as Yaml};

use crate::{
    ConfigError, Origin, Problem,
    etcd_flags::{self as flags, Effect, Flag},
    limits,
    settings::{Kind, SETTINGS},
};

/// The value of one flag of etcd.
#[derive(Debug, Clone)]
pub(super) struct Value {
    pub flag: Flag,
    pub text: String,
    pub origin: Origin,
}

/// The values of etcd's flags, by the name of the flag.
pub(super) type Values = BTreeMap<&'static str, Value>;

impl Value {
    /// Returns whether the value switches its feature off. The defaults of etcd's sample file do.
    pub fn is_off(&self) -> bool {
        ["", "false", "off", "*"].contains(&self.text.as_str())
    }

    pub fn problem(&self, remedy: impl Into<String>) -> Problem {
        Problem {
            field: self.flag.name.to_owned(),
            value: self.text.clone(),
            remedy: remedy.into(),
            origin: Some(self.origin.clone()),
        }
    }
}

fn insert(values: &mut Values, flag: Flag, text: &str, origin: Origin) {
    // These are the words of Go's flags and of YAML 1.1.
    let text = match text.trim().to_lowercase().as_str() {
        "1" | "t" | "true" | "y" | "yes" | "on" if flag.is_switch => "true",
        "0" | "f" | "false" | "n" | "no" | "off" if flag.is_switch => "false",
        _ => text.trim(),
    };
    let text = text.to_owned();
    if text.is_empty() {
        values.remove(flag.name);
    } else {
        values.insert(flag.name, Value { flag, text, origin });
    }
}

/// The arguments of the program `etcd`.
#[derive(Debug, Default)]
pub struct CommandLine {
    values: Values,
    /// The flags that only `holdfast start` has, such as `--zone`.
    pub(super) own: BTreeMap<String, String>,
    /// Whether `--version` was given.
    pub asks_version: bool,
    /// Whether `--help` was given.
    pub asks_help: bool,
    /// Whether `--check` was given.
    pub asks_check: bool,
}

impl CommandLine {
    /// Parses the arguments after the name of the program.
    pub fn parse(args: impl IntoIterator<Item = String>) -> Result<Self, String> {
        let (mut line, mut args) = (Self::default(), args.into_iter());
        while let Some(arg) = args.next() {
            let Some(word) = arg.strip_prefix("--").or(arg.strip_prefix('-')) else {
                return Err(match arg.as_str() {
                    "gateway" | "grpc-proxy" => {
                        format!("there is no `etcd {arg}`; use `holdfast proxy`")
                    }
                    _ => format!("{arg:?} is not a flag; a switch takes its value as --NAME=false"),
                });
            };
            let (name, attached) = word.split_once('=').unzip();
            let name = name.unwrap_or(word);
            let mut value = |is_switch: bool| {
                let given = attached.or(is_switch.then_some("true")).map(str::to_owned);
                let given = given.or_else(|| args.next());
                given.ok_or_else(|| format!("--{name} needs a value"))
            };
            if let Some(flag) = flags::find(name) {
                let origin = Origin::Flag(format!("--{name}"));
                insert(&mut line.values, flag, &value(flag.is_switch)?, origin);
            } else if let Some(setting) = SETTINGS.iter().find(|setting| setting.flag == name) {
                let mut text = value(setting.kind == Kind::Switch)?;
                if let Some(earlier) = line.own.get(name).filter(|_| setting.kind.is_list()) {
                    text = format!("{earlier},{text}");
                }
                line.own.insert(name.to_owned(), text);
            } else {
                match name {
                    "version" => line.asks_version = true,
                    "help" | "h" => line.asks_help = true,
                    "check" => line.asks_check = true,
                    "" => {}
                    _ => return Err(format!("--{name} is a flag of neither etcd nor Holdfast")),
                }
            }
        }
        Ok(line)
    }

    /// Returns the values that count. Adds a warning for each one that does not.
    pub(super) fn values(
        &self,
        environment: &BTreeMap<String, String>,
        warnings: &mut Vec<String>,
    ) -> Result<Values, ConfigError> {
        let mut values = Values::new();
        for (variable, text) in environment {
            let Some(name) = variable.strip_prefix("ETCD_") else {
                continue;
            };
            match flags::find(&name.to_lowercase().replace('_', "-")) {
                Some(flag) => insert(
                    &mut values,
                    flag,
                    text,
                    Origin::Environment(variable.clone()),
                ),
                None => warnings.push(format!(
                    "the environment variable {variable} is ignored: etcd has no such flag"
                )),
            }
        }
        values.extend(self.values.clone());
        let Some(path) = values.remove("config-file") else {
            return Ok(values);
        };
        let of_file = read_file(Path::new(&path.text), warnings)?;
        let mut problems = Vec::new();
        for (name, value) in values {
            if promises_safety(&value) && !of_file.contains_key(name) {
                let remedy = "has no effect beside --config-file: put it into the file";
                problems.push(value.problem(remedy));
            } else {
                let origin = value.origin;
                warnings.push(format!(
                    "{name} ({origin}) is ignored: --config-file replaces it"
                ));
            }
        }
        if problems.is_empty() {
            Ok(of_file)
        } else {
            Err(ConfigError::Invalid(problems))
        }
    }
}

fn promises_safety(value: &Value) -> bool {
    let setting = SETTINGS.iter().find(|it| it.flag == value.flag.name);
    let is_of_tls = setting.is_some_and(|it| it.section == "tls");
    let is_refused = matches!(value.flag.row.effect, Effect::Refused(_));
    (is_of_tls || is_refused) && !value.is_off()
}

fn read_file(path: &Path, warnings: &mut Vec<String>) -> Result<Values, ConfigError> {
    let mut bytes = Vec::new();
    let read = |file: File| {
        file.take(limits::ETCD_FILE_BYTES_MAX + 1)
            .read_to_end(&mut bytes)
    };
    File::open(path)
        .and_then(read)
        .map_err(|source| ConfigError::Unreadable {
            path: path.to_owned(),
            source,
        })?;
    let entries = parse_yaml(&bytes).map_err(|message| ConfigError::File {
        path: path.to_owned(),
        message,
    })?;
    let mut values = Values::new();
    for (name, text) in entries {
        match flags::find(&name) {
            Some(flag) => insert(&mut values, flag, &text, Origin::File(path.to_owned())),
            None => warnings.push(format!(
                "{name} in {} is ignored: etcd has no such flag",
                path.display()
            )),
        }
    }
    Ok(values)
}

/// Returns the entries of the file, each with the name of its flag.
fn parse_yaml(bytes: &[u8]) -> Result<Vec<(String, String)>, String> {
    if bytes.len() as u64 > limits::ETCD_FILE_BYTES_MAX {
        return Err("it is larger than 1 MiB".to_owned());
    }
    let text = holdfast_settings::decode(bytes).map_err(|error| error.to_string())?;
    let is_bent_quote = |c| "“”‘’".contains(c);
    let has_bent_quote = |line: &str| {
        line.split('#')
            .next()
            .is_some_and(|it| it.contains(is_bent_quote))
    };
    if let Some(index) = text.lines().position(has_bent_quote) {
        return Err(format!(
            "line {} has a typographic quote; use ' or \"",
            index + 1
        ));
    }
    let top: Option<Mapping> = serde_norway::from_str(&text).map_err(|it| it.to_string())?;
    let mut entries = Vec::new();
    for (key, value) in top.iter().flatten() {
        let key = text_of(key);
        match (key.strip_suffix("-transport-security"), value) {
            (Some(port), Yaml::Mapping(section)) => {
                let entry = |(key, value)| (tls_flag(port, &text_of(key)), text_of(value));
                entries.extend(section.iter().map(entry));
            }
            (Some(_), Yaml::Null) => {}
            (Some(_), _) => return Err(format!("{key} must have indented entries")),
            (None, _) => entries.push((key, text_of(value))),
        }
    }
    Ok(entries)
}

/// Returns the flag for an entry of the section `client-transport-security` or `peer-transport-security`.
fn tls_flag(port: &str, key: &str) -> String {
    match port {
        _ if key.starts_with("allowed-") => format!("{port}-cert-{key}"),
        "client" => key.to_owned(),
        _ => format!("{port}-{key}"),
    }
}

/// Returns a value as it would be written in a flag.
fn text_of(value: &Yaml) -> String {
    match value {
        Yaml::Null => String::new(),
        Yaml::Bool(switch) => switch.to_string(),
        Yaml::Number(number) => number.to_string(),
        Yaml::String(text) => text.clone(),
        Yaml::Sequence(items) => Vec::from_iter(items.iter().map(text_of)).join(","),
        Yaml::Mapping(entries) => Vec::from_iter(entries.keys().map(text_of)).join(","),
        Yaml::Tagged(tagged) => text_of(&tagged.value),
    }
}

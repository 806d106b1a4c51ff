//! Parses the value of a flag or an environment variable.

use holdfast_settings::value::split;

use super::{
    address::{self, Addresses},
    quantity::{BYTES_FORM, MS_FORM, parse_bytes, parse_ms},
};

/// What kind of value a setting takes on the command line and in the environment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Any text.
    Text,
    /// The path of a file.
    File,
    /// `true` or `false`. A flag without a value is true.
    Switch,
    /// A whole number of 0 or more.
    Integer,
    /// A size; bare numbers are bytes.
    Bytes,
    /// A duration. A number without a unit means milliseconds.
    Millis,
    /// A host and a port.
    Address,
    /// Hosts with ports, separated by commas.
    Addresses,
    /// One of these words.
    Choice(&'static [&'static str]),
    /// `ID=ZONE=PEER_URL=CLIENT_URL`, separated by commas.
    Members,
    /// Names of domains, separated by commas.
    Domains,
    /// URLs, separated by commas.
    Urls,
    /// `ID=URL`, separated by commas.
    Routes,
    /// Names in certificates or of cipher suites, separated by commas.
    Names,
    /// Rules of the audit log, separated by commas.
    Rules,
    /// Public keys, separated by commas.
    Keys,
}

impl Kind {
    /// Returns the placeholder for the value in `--help`.
    pub fn placeholder(self) -> &'static str {
        match self {
            Kind::Text => "TEXT",
            Kind::File => "FILE",
            Kind::Switch => "BOOL",
            Kind::Integer => "N",
            Kind::Bytes => "SIZE",
            Kind::Millis => "TIME",
            Kind::Address => "HOST:PORT",
            Kind::Addresses => "HOST:PORT,...",
            Kind::Choice(_) => "WORD",
            Kind::Members => "ID=ZONE=PEER_URL=CLIENT_URL,...",
            Kind::Domains => "DOMAIN,...",
            Kind::Urls => "URL,...",
            Kind::Routes => "ID=URL,...",
            Kind::Names => "NAME,...",
            Kind::Rules => "RULE,...",
            Kind::Keys => "KEY,...",
        }
    }

    /// Returns whether the value is a list. The flag of a list may be repeated.
    pub fn is_list(self) -> bool {
        matches!(
            self,
            Kind::Addresses
                | Kind::Members
                | Kind::Domains
                | Kind::Urls
                | Kind::Routes
                | Kind::Names
                | Kind::Rules
                | Kind::Keys
        )
    }

    /// Parses a value. The error describes the accepted form.
    pub fn parse(self, text: &str) -> Result<toml::Value, String> {
        let integer = |value: Option<u64>, form: &str| {
            value
                .and_then(|value| i64::try_from(value).ok())
                .map(toml::Value::Integer)
                .ok_or_else(|| format!("must be {form}"))
        };
        // TOML, YAML and Go's flags all allow underscores between digits.
        let number = text.replace('_', "");
        match self {
            Kind::Text | Kind::File => Ok(toml::Value::String(text.to_owned())),
            Kind::Switch => match text.trim().to_lowercase().as_str() {
                "true" | "1" => Ok(true.into()),
                "false" | "0" => Ok(false.into()),
                _ => Err("must be true or false".to_owned()),
            },
            Kind::Integer => integer(number.trim().parse().ok(), "a whole number of 0 or more"),
            Kind::Bytes => integer(parse_bytes(&number), BYTES_FORM),
            Kind::Millis => integer(parse_ms(&number), MS_FORM),
            Kind::Address => address::parse(text).map(|_| text.into()),
            Kind::Addresses => Addresses::parse(text).map(|_| text.into()),
            Kind::Choice(words) => words
                .iter()
                .find(|word| word.eq_ignore_ascii_case(text.trim()))
                .map(|word| (*word).into())
                .ok_or_else(|| format!("must be {}", words.join(" or "))),
            Kind::Members => parse_members(text),
            Kind::Domains | Kind::Urls | Kind::Names | Kind::Rules | Kind::Keys => {
                Ok(split(text).collect::<Vec<_>>().into())
            }
            Kind::Routes => parse_routes(text),
        }
    }
}

fn parse_members(text: &str) -> Result<toml::Value, String> {
    let members = split(text).map(|part| {
        let form = || format!("`{part}` must be ID=ZONE=PEER_URL=CLIENT_URL, such as 1=zone-a=http://10.0.0.1:2380=http://10.0.0.1:2379");
        let fields: Vec<&str> = part.split('=').map(str::trim).collect();
        if matches!(fields[..], [_, url] if url.contains("://")) {
            return Err(format!("{}; etcd's NAME=PEER_URL lacks the zone and the client URL", form()));
        }
        let [id, zone, peer_url, client_url] = fields[..] else {
            return Err(form());
        };
        let id: i64 = id.parse().map_err(|_| form())?;
        Ok(toml::Value::Table(toml::Table::from_iter([
            ("id".to_owned(), toml::Value::Integer(id)),
            ("zone".to_owned(), toml::Value::String(zone.to_owned())),
            ("peer_url".to_owned(), toml::Value::String(peer_url.to_owned())),
            ("client_url".to_owned(), toml::Value::String(client_url.to_owned())),
        ])))
    });
    Ok(toml::Value::Array(members.collect::<Result<_, _>>()?))
}

fn parse_routes(text: &str) -> Result<toml::Value, String> {
    let routes = split(text).map(|part| {
        let form = || format!("`{part}` must be ID=URL, such as 2=http://127.0.0.1:7380");
        let (id, url) = part.split_once('=').ok_or_else(form)?;
        let id: i64 = id.parse().map_err(|_| form())?;
        Ok(toml::Value::Table(toml::Table::from_iter([
            ("id".to_owned(), toml::Value::Integer(id)),
            ("url".to_owned(), toml::Value::String(url.to_owned())),
        ])))
    });
    Ok(toml::Value::Array(routes.collect::<Result<_, String>>()?))
}

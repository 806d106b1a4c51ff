//! Reads etcd's YAML file as a list of flags.
//!
//! Each entry that has an effect in etcd is either returned or causes an error. It is never treated as an unknown key,
//! because that only gives a warning, and the entry may restrict access to a port.

mod node;

use std::collections::BTreeMap;

use serde::Deserialize;

use self::node::Node;
use crate::limits;

/// Fields of etcd's Go struct that limit access, each with the settings to use instead. etcd fills them from a YAML key
/// of the same name.
const GO_FIELDS: [(&str, &str); 3] = [
    (
        "clienttlsinfo",
        "client-transport-security and client-crl-file",
    ),
    ("peertlsinfo", "peer-transport-security and peer-crl-file"),
    ("hostwhitelist", "TLS to limit the clients"),
];

/// Returns the entries of the file, each with the name of its flag.
pub(super) fn parse(bytes: &[u8]) -> Result<Vec<(String, String)>, String> {
    if bytes.len() as u64 > limits::ETCD_FILE_BYTES_MAX {
        return Err("it is larger than 1 MiB".to_owned());
    }
    let text = holdfast_text::decode(bytes);
    let top = document(text.lossy()).map_err(|why| match text.exact() {
        Ok(_) => why,
        Err(encoding) => encoding.to_string(),
    })?;
    let mut entries = Vec::new();
    for (key, value) in merged(&top)? {
        let name = name_of(key);
        if let Some((_, instead)) = GO_FIELDS.iter().find(|(field, _)| *field == name) {
            return Err(format!("{key} is not supported; use {instead}"));
        }
        match (name.strip_suffix("-transport-security"), value) {
            (Some(port), Node::Mapping(section)) => {
                for (key, value) in merged(section)? {
                    entries.push((tls_flag(port, &name_of(key)), value.text()));
                }
            }
            (Some(_), Node::Null) => {}
            (Some(_), _) => return Err(format!("{name} must have indented entries")),
            (None, _) => entries.push((name, value.text())),
        }
    }
    for part in entries.iter().flat_map(|(name, value)| [name, value]) {
        text.check(part).map_err(|error| error.to_string())?;
    }
    Ok(entries)
}

/// Returns the entries of the first document.
fn document(text: &str) -> Result<Vec<(String, Node)>, String> {
    // The parser would silently misread such a value as plain text.
    for (number, line) in (1..).zip(text.lines()) {
        let content = line.split('#').next().unwrap_or_default();
        if content.contains("!binary") || content.contains(":binary>") {
            return Err(format!(
                "line {number} has the tag !!binary; use plain text"
            ));
        }
    }
    let mut entries = Vec::new();
    for (index, document) in serde_norway::Deserializer::from_str(text).enumerate() {
        match Node::deserialize(document).map_err(|error| error.to_string())? {
            Node::Null => {}
            Node::Mapping(first) if index == 0 => entries = first,
            _ if index == 0 => return Err("it must have lines such as `name: value`".to_owned()),
            // etcd drops them without a word, although they may restrict access to a port.
            _ => {
                return Err(
                    "the entries after `---` have no effect; remove that line, or them".to_owned(),
                );
            }
        }
    }
    Ok(entries)
}

/// Replaces the merge key `<<` with the entries that it names. Among merged mappings, the first wins. Of a repeated
/// key, the last value counts, as in etcd.
fn merged(mapping: &[(String, Node)]) -> Result<BTreeMap<&str, &Node>, String> {
    let mut entries = BTreeMap::new();
    for (key, value) in mapping {
        if key != "<<" {
            entries.insert(key.as_str(), value);
            continue;
        }
        let sources = match value {
            Node::List(sources) => sources.as_slice(),
            source => std::slice::from_ref(source),
        };
        let mut inherited = BTreeMap::new();
        for source in sources.iter().rev() {
            let Node::Mapping(source) = source else {
                return Err("<< needs a mapping, or a list of mappings".to_owned());
            };
            inherited.extend(merged(source)?);
        }
        for (key, value) in inherited {
            // In YAML, an entry above the merge key wins, but etcd 3.5 overwrites it. Either choice could leave a port
            // unprotected.
            if entries.insert(key, value).is_some_and(|own| own != value) {
                return Err(format!(
                    "{key} differs from the value that << merges; put << first"
                ));
            }
        }
    }
    Ok(entries)
}

/// Returns a key as etcd matches it: by Unicode's case folding.
fn name_of(key: &str) -> String {
    key.to_uppercase().to_lowercase()
}

/// Returns the flag for an entry of the section `client-transport-security` or `peer-transport-security`.
fn tls_flag(port: &str, key: &str) -> String {
    match port {
        _ if key.starts_with("allowed-") => format!("{port}-cert-{key}"),
        "client" => key.to_owned(),
        _ => format!("{port}-{key}"),
    }
}

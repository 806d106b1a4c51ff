//! The section `[tls]`: the certificates of the client port and of the peer port.

use std::path::{Path, PathBuf};

use holdfast_settings::value;
use serde::{Deserialize, Serialize};

/// Certificates. An empty path means that there is no such file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct TlsConfig {
    /// The certificate of the client port. It switches TLS on for that port.
    pub cert_file: PathBuf,
    /// Its key.
    pub key_file: PathBuf,
    /// The CAs of clients. With it, each client must show a certificate, as in etcd.
    pub trusted_ca_file: PathBuf,
    /// The common name of a client's certificate is its user. It needs `trusted_ca_file`.
    #[serde(deserialize_with = "value::switch")]
    pub client_cert_auth: bool,
    /// The certificate with which this node serves and calls other nodes. It switches TLS on for the peer port.
    pub peer_cert_file: PathBuf,
    /// Its key.
    pub peer_key_file: PathBuf,
    /// The CAs of nodes.
    pub peer_trusted_ca_file: PathBuf,
    /// Refuses a configuration without `peer_trusted_ca_file`.
    #[serde(deserialize_with = "value::switch")]
    pub peer_client_cert_auth: bool,
    /// The certificate of another node must have one of these common names. Empty allows any.
    #[serde(deserialize_with = "value::list")]
    pub peer_cert_allowed_cn: Vec<String>,
    /// The certificate of another node must be valid for one of these hosts. Empty allows any.
    #[serde(deserialize_with = "value::list")]
    pub peer_cert_allowed_hostname: Vec<String>,
    /// Ports with a certificate also accept connections without TLS.
    #[serde(deserialize_with = "value::switch")]
    pub allow_plain: bool,
}

fn is_set(path: &Path) -> bool {
    !path.as_os_str().is_empty()
}

impl TlsConfig {
    /// Whether the client port serves TLS.
    pub fn serves_clients(&self) -> bool {
        is_set(&self.cert_file)
    }

    /// Whether the peer port serves TLS.
    pub fn serves_peers(&self) -> bool {
        is_set(&self.peer_cert_file)
    }

    /// Whether the client port serves nothing but TLS.
    pub fn is_required_of_clients(&self) -> bool {
        self.serves_clients() && !self.allow_plain
    }

    /// Whether the peer port serves nothing but TLS.
    pub fn is_required_of_peers(&self) -> bool {
        self.serves_peers() && !self.allow_plain
    }

    pub(crate) fn paths_mut(&mut self) -> [&mut PathBuf; 6] {
        [
            &mut self.cert_file,
            &mut self.key_file,
            &mut self.trusted_ca_file,
            &mut self.peer_cert_file,
            &mut self.peer_key_file,
            &mut self.peer_trusted_ca_file,
        ]
    }

    /// The field and the remedy of each setting that is missing or in conflict. The node reads the files when it starts.
    pub(crate) fn problems(&self) -> Vec<(&'static str, &'static str)> {
        let client = [&self.cert_file, &self.key_file, &self.trusted_ca_file];
        let has_client = self.client_cert_auth || client.iter().any(|path| is_set(path));
        let peer = [
            ("tls.peer_cert_file", &self.peer_cert_file),
            ("tls.peer_key_file", &self.peer_key_file),
            ("tls.peer_trusted_ca_file", &self.peer_trusted_ca_file),
        ];
        let has_lists = [&self.peer_cert_allowed_cn, &self.peer_cert_allowed_hostname];
        let has_lists = has_lists.map(|list| !list.is_empty());
        let has_peer = self.peer_client_cert_auth
            || has_lists.contains(&true)
            || peer.iter().any(|(_, path)| is_set(path));
        let mut needed = Vec::new();
        if has_client {
            let remedy = "TLS for clients needs --cert-file and --key-file";
            needed.push(("tls.cert_file", &self.cert_file, remedy));
            needed.push(("tls.key_file", &self.key_file, remedy));
        }
        if self.client_cert_auth {
            let remedy = "--client-cert-auth needs the CAs of the clients";
            needed.push(("tls.trusted_ca_file", &self.trusted_ca_file, remedy));
        }
        if has_peer {
            let remedy = "TLS between nodes needs --peer-cert-file, --peer-key-file and --peer-trusted-ca-file";
            needed.extend(peer.map(|(field, path)| (field, path, remedy)));
        }
        let missing = needed.into_iter().filter(|(_, path, _)| !is_set(path));
        let conflict = (has_lists == [true, true]).then_some((
            "tls.peer_cert_allowed_hostname",
            "use either --peer-cert-allowed-cn or --peer-cert-allowed-hostname, as in etcd",
        ));
        let missing = missing.map(|(field, _, remedy)| (field, remedy));
        missing.chain(conflict).collect()
    }
}

/// Changes the scheme `http` of a URL to `https`.
pub(crate) fn use_https(url: &mut String) {
    if url.starts_with("http://") {
        url.insert("http".len(), 's');
    }
}

#[cfg(test)]
mod tests {
    use crate::{Config, ConfigError};

    const CLIENT: &str = "cert_file = 'c'\nkey_file = 'k'\n";
    const PEER: &str = "peer_cert_file = 'c'\npeer_key_file = 'k'\npeer_trusted_ca_file = 'ca'\n";

    fn resolve(node: &str, tls: &str) -> Result<Config, ConfigError> {
        let text = format!("[node]\nid = 1\nzone = 'a'\ndata_dir = 'd'\n{node}\n[tls]\n{tls}");
        Config::from_toml(&text).unwrap().resolve()
    }

    #[test]
    fn a_port_that_serves_only_tls_advertises_https() {
        for (tls, client, peer) in [
            (CLIENT.to_owned(), "https:", "http:"),
            (PEER.to_owned(), "http:", "https:"),
            (
                format!("{CLIENT}{PEER}allow_plain = 'true'"),
                "http:",
                "http:",
            ),
        ] {
            let config = resolve("", &tls).unwrap();
            assert!(config.node.advertise_client_url.starts_with(client));
            assert!(config.node.advertise_peer_url.starts_with(peer));
        }
    }

    #[test]
    fn half_a_configuration_names_the_missing_file() {
        for (node, tls, field) in [
            ("", "cert_file = 'c'", "tls.key_file"),
            ("", "trusted_ca_file = 'ca'", "tls.cert_file"),
            ("", "peer_cert_allowed_cn = 'a'", "tls.peer_cert_file"),
            (
                "",
                &format!("{PEER}peer_cert_allowed_cn = 'a'\npeer_cert_allowed_hostname = ['b']"),
                "tls.peer_cert_allowed_hostname",
            ),
            (
                "",
                &format!("{CLIENT}client_cert_auth = true"),
                "tls.trusted_ca_file",
            ),
            (
                "",
                "peer_cert_file = 'c'\npeer_key_file = 'k'",
                "tls.peer_trusted_ca_file",
            ),
            (
                "advertise_client_url = 'https://a:1'",
                PEER,
                "node.advertise_client_url",
            ),
            (
                "advertise_peer_url = 'https://a:1'",
                CLIENT,
                "node.advertise_peer_url",
            ),
        ] {
            let error = resolve(node, tls).unwrap_err().to_string();
            assert!(error.contains(field), "{error}");
        }
    }
}

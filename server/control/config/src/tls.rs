//! The section `[tls]`: the certificates of the client port and of the peer port, and the protocols of both.

mod protocols;

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::setting::section;

section! {
    /// TLS certificates. An empty path means that the file is not set.
    pub struct TlsConfig in "tls" {
        /// Certificate of the client port in PEM format, followed by its chain. All TLS files are read again when they
        /// change.
        cert_file: PathBuf = PathBuf::new(), File, "cert-file", "no TLS for clients";
        /// Private key of --cert-file.
        key_file: PathBuf = PathBuf::new(), File, "key-file", "none";
        /// If --cert-file is missing, write a self-signed certificate there, and a new key to --key-file.
        cert_self_signed: bool = false, Switch, "cert-self-signed";
        /// CAs of the clients. With this file, every client must show a certificate, as in etcd.
        trusted_ca_file: PathBuf = PathBuf::new(), File, "trusted-ca-file", "clients need no certificate";
        /// Take the common name of a client's certificate as its user. Needs --trusted-ca-file.
        client_cert_auth: bool = false, Switch, "client-cert-auth";
        /// Revocation lists for the certificates of clients, in PEM or DER format. Needs --trusted-ca-file.
        client_crl_file: PathBuf = PathBuf::new(), File, "client-crl-file", "none";
        /// Certificate with which this node serves and calls other nodes. It must have the name of this node, or the
        /// host of its peer URL.
        peer_cert_file: PathBuf = PathBuf::new(), File, "peer-cert-file", "no TLS between nodes";
        /// Private key of --peer-cert-file.
        peer_key_file: PathBuf = PathBuf::new(), File, "peer-key-file", "none";
        /// Like --cert-self-signed, for the peer port. The node then accepts any certificate of the nodes that it
        /// calls. Needs --peer-identity none.
        peer_cert_self_signed: bool = false, Switch, "peer-cert-self-signed";
        /// Certificate with which this node calls other nodes. If it is only for client authentication, the peer port
        /// accepts such certificates too.
        peer_client_cert_file: PathBuf = PathBuf::new(), File, "peer-client-cert-file", "--peer-cert-file";
        /// Private key of --peer-client-cert-file.
        peer_client_key_file: PathBuf = PathBuf::new(), File, "peer-client-key-file", "none";
        /// What a node's certificate stands for: one member; all members of its host; or none, which needs no CA file
        /// and lets anyone call the peer port.
        peer_identity: PeerIdentity = PeerIdentity::Member, Choice(&["member", "host", "none"]), "peer-identity";
        /// CAs of the nodes. Only a node with a certificate from them can connect or join.
        peer_trusted_ca_file: PathBuf = PathBuf::new(), File, "peer-trusted-ca-file", "none";
        /// Revocation lists for the certificates of nodes, in PEM or DER format.
        peer_crl_file: PathBuf = PathBuf::new(), File, "peer-crl-file", "none";
        /// Refuse to start without --peer-trusted-ca-file.
        peer_client_cert_auth: bool = false, Switch, "peer-client-cert-auth";
        /// The certificate of another node must have one of these common names.
        peer_cert_allowed_cn: Vec<String> = Vec::new(), Names, "peer-cert-allowed-cn", "any";
        /// The certificate of another node must be valid for one of these DNS names or IP addresses. Use this or
        /// --peer-cert-allowed-cn.
        peer_cert_allowed_hostname: Vec<String> = Vec::new(), Names, "peer-cert-allowed-hostname", "any";
        /// Lowest version of TLS on all ports and between nodes: TLS1.2 or TLS1.3.
        min_version: String = "TLS1.2".to_owned(), Text, "tls-min-version";
        /// Highest version of TLS on all ports and between nodes: TLS1.2 or TLS1.3.
        max_version: String = String::new(), Text, "tls-max-version", "the newest";
        /// Allow only these cipher suites, by their IANA names. A list without a suite of TLS 1.3 limits only TLS 1.2.
        cipher_suites: Vec<String> = Vec::new(), Names, "cipher-suites", "all that Holdfast has";
        /// Also accept connections without TLS, while a running cluster moves to TLS. The node is not secure until you
        /// remove this.
        allow_plain: bool = false, Switch, "allow-plain";
        /// Like --allow-plain, only for the client port.
        client_allow_plain: bool = false, Switch, "client-allow-plain";
        /// Like --allow-plain, only for the peer port.
        peer_allow_plain: bool = false, Switch, "peer-allow-plain";
    }
}

/// What the certificate of a node stands for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum PeerIdentity {
    /// One member, which it names or which alone has its host.
    #[default]
    Member,
    /// Also each member whose peer URL has one of its hosts.
    Host,
    /// Nothing. Callers show no certificate.
    None,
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
        self.serves_clients() && !self.allow_plain && !self.client_allow_plain
    }

    /// Whether the peer port serves nothing but TLS.
    pub fn is_required_of_peers(&self) -> bool {
        self.serves_peers() && !self.allow_plain && !self.peer_allow_plain
    }

    pub(crate) fn paths_mut(&mut self) -> [&mut PathBuf; 10] {
        [
            &mut self.cert_file,
            &mut self.key_file,
            &mut self.trusted_ca_file,
            &mut self.client_crl_file,
            &mut self.peer_cert_file,
            &mut self.peer_key_file,
            &mut self.peer_client_cert_file,
            &mut self.peer_client_key_file,
            &mut self.peer_trusted_ca_file,
            &mut self.peer_crl_file,
        ]
    }

    /// Returns the field, value and remedy of each missing or conflicting setting. The files are checked when the node
    /// starts.
    pub fn problems(&self) -> Vec<(&'static str, String, &'static str)> {
        let client = [&self.cert_file, &self.key_file, &self.trusted_ca_file];
        let has_client = self.client_cert_auth
            || self.cert_self_signed
            || client.iter().any(|path| is_set(path));
        let peer = [
            ("tls.peer_cert_file", &self.peer_cert_file),
            ("tls.peer_key_file", &self.peer_key_file),
        ];
        let calling = [
            ("tls.peer_client_cert_file", &self.peer_client_cert_file),
            ("tls.peer_client_key_file", &self.peer_client_key_file),
        ];
        let has_calling = calling.iter().any(|(_, path)| is_set(path));
        let has_lists = [&self.peer_cert_allowed_cn, &self.peer_cert_allowed_hostname];
        let has_lists = has_lists.map(|list| !list.is_empty());
        let checks_peers = self.peer_client_cert_auth
            || is_set(&self.peer_trusted_ca_file)
            || is_set(&self.peer_crl_file)
            || has_lists.contains(&true);
        let has_peer = checks_peers
            || has_calling
            || self.peer_cert_self_signed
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
        } else if is_set(&self.client_crl_file) {
            let remedy =
                "--client-crl-file needs the CAs of the clients, or no client shows a certificate";
            needed.push(("tls.trusted_ca_file", &self.trusted_ca_file, remedy));
        }
        if has_peer {
            let remedy = "TLS between nodes needs --peer-cert-file, --peer-key-file and --peer-trusted-ca-file";
            needed.extend(peer.map(|(field, path)| (field, path, remedy)));
            if checks_peers || self.peer_identity != PeerIdentity::None {
                needed.push((
                    "tls.peer_trusted_ca_file",
                    &self.peer_trusted_ca_file,
                    remedy,
                ));
            }
        }
        if has_calling {
            let remedy = "give both --peer-client-cert-file and --peer-client-key-file";
            needed.extend(calling.map(|(field, path)| (field, path, remedy)));
        }
        let is_anonymous = self.peer_cert_self_signed || self.peer_identity == PeerIdentity::None;
        let unused_ca = (is_anonymous && is_set(&self.peer_trusted_ca_file)).then(|| (
            "tls.peer_trusted_ca_file",
            self.peer_trusted_ca_file.display().to_string(),
            "would check no node, with self-signed certificates or --peer-identity none; remove one of the two",
        ));
        let missing = needed.into_iter().filter(|(_, path, _)| !is_set(path));
        let conflict = (has_lists == [true, true]).then_some((
            "tls.peer_cert_allowed_hostname",
            self.peer_cert_allowed_hostname.join(","),
            "use either --peer-cert-allowed-cn or --peer-cert-allowed-hostname, as in etcd",
        ));
        let missing = missing.map(|(field, _, remedy)| (field, String::new(), remedy));
        missing
            .chain(conflict)
            .chain(unused_ca)
            .chain(self.protocol_problem())
            .collect()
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
    use crate::{Config, ConfigError, Given, load};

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
    fn a_conflict_of_the_allow_lists_shows_the_given_value() {
        let flags = [
            ("peer-cert-allowed-cn", "a"),
            ("peer-cert-allowed-hostname", "b,c"),
        ];
        let given = Given {
            flags: flags.map(|(flag, text)| (flag.into(), text.into())).into(),
            ..Given::default()
        };
        let error = load(&given).unwrap_err().to_string();
        let expected =
            "tls.peer_cert_allowed_hostname = b,c (from --peer-cert-allowed-hostname): use either";
        assert!(error.contains(expected), "{error}");
    }

    #[test]
    fn half_a_configuration_names_the_missing_file() {
        for (node, tls, field) in [
            ("", "cert_file = 'c'", "tls.key_file"),
            ("", "trusted_ca_file = 'ca'", "tls.cert_file"),
            ("", "client_crl_file = 'l'", "tls.trusted_ca_file"),
            ("", "peer_crl_file = 'l'", "tls.peer_cert_file"),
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

//! The settings of a proxy, and the check that keeps other machines from using its client certificate.

use std::{
    fmt, io,
    net::{SocketAddr, ToSocketAddrs},
    path::PathBuf,
    str::FromStr,
};

use holdfast_config::TlsConfig;
use holdfast_tls::Files;

/// Where a proxy listens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Address {
    /// A TCP port.
    Tcp(SocketAddr),
    /// The path of a Unix socket.
    Unix(PathBuf),
}

impl FromStr for Address {
    type Err = String;

    /// Parses `HOST:PORT`, `http://HOST:PORT`, `unix:PATH` or `unix://PATH`.
    fn from_str(text: &str) -> Result<Self, String> {
        const EXPECTED: &str = "expected HOST:PORT or unix:PATH";
        if let Some(path) = text.strip_prefix("unix:") {
            let path = path.strip_prefix("//").unwrap_or(path);
            return match path {
                "" => Err(EXPECTED.to_owned()),
                path => Ok(Self::Unix(path.into())),
            };
        }
        let text = text.strip_prefix("http://").unwrap_or(text);
        let addresses = text.to_socket_addrs();
        let addresses = addresses.map_err(|error| format!("{EXPECTED}: {error}"))?;
        // Every client tries IPv4 for a name such as `localhost`, but not every client tries IPv6.
        let address = addresses.min_by_key(SocketAddr::is_ipv6);
        address.map(Self::Tcp).ok_or_else(|| EXPECTED.to_owned())
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) => address.fmt(f),
            Self::Unix(path) => write!(f, "unix:{}", path.display()),
        }
    }
}

/// What a proxy serves, and which nodes it uses.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The address at which applications connect.
    pub listen: Address,
    /// The permissions of a Unix socket.
    pub socket_mode: u32,
    /// How the proxy serves applications and checks their certificates. These are the settings of a node's client port.
    pub own_tls: TlsConfig,
    /// The client addresses of the cluster's nodes.
    pub endpoints: Vec<String>,
    /// The CAs of the nodes, and the client certificate that the proxy presents to them.
    pub nodes_tls: Option<Files>,
    /// The zone whose nodes are preferred. `None` prefers the nearest nodes.
    pub zone: Option<String>,
    /// The keyspace for calls that do not select one.
    pub keyspace: Option<http::HeaderValue>,
    /// Domains whose direct subdomains name keyspaces, besides those of the nodes.
    pub keyspace_domains: Vec<String>,
}

/// Why a proxy could not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The settings, or the files that they name, are wrong.
    #[error("{0}")]
    Refused(String),
    /// The listening address is in use, or the process may not bind it.
    #[error("cannot listen on {0}: {1}")]
    Listen(Address, #[source] io::Error),
}

impl Settings {
    /// Refuses settings that contradict each other, or that would let other machines use the proxy's client
    /// certificate.
    pub(crate) fn check(&self) -> Result<(), StartError> {
        if let Some((field, value, remedy)) = self.own_tls.problems().first() {
            return Err(StartError::Refused(format!(
                "{field} = {value:?}: {remedy}"
            )));
        }
        let has_certificate = self.nodes_tls.as_ref().is_some_and(|it| it.cert.is_some());
        let checks_callers = self.own_tls.is_required_of_clients()
            && !self.own_tls.trusted_ca_file.as_os_str().is_empty();
        match &self.listen {
            Address::Unix(_) if self.own_tls.serves_clients() => Err(StartError::Refused(
                "a Unix socket has no TLS; leave out --cert-file, and limit its users with --socket-mode".to_owned(),
            )),
            Address::Tcp(address) if has_certificate && !checks_callers && !address.ip().to_canonical().is_loopback() => {
                Err(StartError::Refused(format!(
                    "anyone who reaches {address} would get the rights of --cert; listen on loopback or a Unix socket, \
                     or give the proxy TLS of its own with --cert-file, --key-file and --trusted-ca-file"
                )))
            }
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_a_port_or_a_socket() {
        let parsed = |text: &str| text.parse::<Address>().ok().map(|it| it.to_string());
        assert_eq!(parsed("http://127.0.0.1:1").unwrap(), "127.0.0.1:1");
        assert_eq!(parsed("[::1]:1").unwrap(), "[::1]:1");
        assert_eq!(parsed("unix:a.sock").unwrap(), "unix:a.sock");
        assert_eq!(parsed("unix:///run/a.sock").unwrap(), "unix:/run/a.sock");
        for wrong in ["", "unix:", "127.0.0.1", "127.0.0.1:65536"] {
            assert_eq!(parsed(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn a_client_certificate_leaves_the_machine_only_for_callers_with_certificates() {
        let files = |cert: bool| Files {
            cert: cert.then(PathBuf::new),
            key: cert.then(PathBuf::new),
            ca: None,
        };
        let serving = |ca: &str| TlsConfig {
            cert_file: "cert".into(),
            key_file: "key".into(),
            trusted_ca_file: ca.into(),
            ..TlsConfig::default()
        };
        let is_allowed = |listen: &str, has_certificate, own_tls: Option<TlsConfig>| {
            let settings = Settings {
                listen: listen.parse().unwrap(),
                socket_mode: 0o600,
                own_tls: own_tls.unwrap_or_default(),
                endpoints: Vec::new(),
                nodes_tls: Some(files(has_certificate)),
                zone: None,
                keyspace: None,
                keyspace_domains: Vec::new(),
            };
            settings.check().is_ok()
        };
        for local in ["127.0.0.2:1", "[::1]:1", "[::ffff:127.0.0.1]:1", "unix:a"] {
            assert!(is_allowed(local, true, None), "{local}");
        }
        for open in ["0.0.0.0:1", "[::]:1", "192.0.2.1:1"] {
            assert!(is_allowed(open, false, None), "{open}");
            assert!(!is_allowed(open, true, None), "{open}");
            assert!(!is_allowed(open, true, Some(serving(""))), "{open}");
            assert!(is_allowed(open, true, Some(serving("ca"))), "{open}");
        }
        assert!(!is_allowed("unix:a", false, Some(serving(""))));
    }
}

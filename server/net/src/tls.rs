//! The certificates of this node. It loads them, follows their files, and says what an operator should change.

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::{Instant, SystemTime},
};

use holdfast_config::Config;
use holdfast_tls::{Credentials, FileError, Files};
use parking_lot::Mutex;

use crate::limits;

/// The TLS of one port.
#[derive(Clone, Debug, Default)]
pub struct PortTls {
    /// Without them, the port has no TLS.
    pub credentials: Option<Arc<Credentials>>,
    /// Whether it also accepts plain connections while it has credentials.
    pub allows_plain: bool,
}

impl PortTls {
    /// Whether the port serves nothing but TLS.
    pub fn is_required(&self) -> bool {
        self.credentials.is_some() && !self.allows_plain
    }
}

/// The TLS of both ports.
#[derive(Debug)]
pub struct NodeTls {
    /// That of the client port.
    pub clients: PortTls,
    /// That of the peer port, and of calls to peers.
    pub peers: PortTls,
    /// Warnings that follow from the configuration.
    open_ports: Vec<String>,
    /// Why the last reload failed.
    reload_errors: Mutex<Vec<FileError>>,
}

impl NodeTls {
    /// Reads and checks the files that the configuration names.
    pub fn load(config: &Config) -> Result<Self, FileError> {
        let (tls, node) = (&config.tls, &config.node);
        let port = |paths: [&PathBuf; 3]| {
            let given = |path: &PathBuf| (!path.as_os_str().is_empty()).then(|| path.clone());
            let [cert, key, ca] = paths.map(given);
            let files = cert.is_some().then_some(Files { cert, key, ca });
            Ok::<_, FileError>(PortTls {
                credentials: files.map(Credentials::load).transpose()?,
                allows_plain: tls.allow_plain,
            })
        };
        let clients = port([&tls.cert_file, &tls.key_file, &tls.trusted_ca_file])?;
        let peer_files = [
            &tls.peer_cert_file,
            &tls.peer_key_file,
            &tls.peer_trusted_ca_file,
        ];
        let peers = port(peer_files)?;
        let open_ports = [
            open_port("client", &clients, &node.client_addrs()),
            open_port("peer", &peers, &[node.peer_addr]),
        ];
        Ok(Self {
            clients,
            peers,
            open_ports: open_ports.into_iter().flatten().collect(),
            reload_errors: Mutex::default(),
        })
    }

    fn credentials(&self) -> impl Iterator<Item = &Arc<Credentials>> {
        let ports = [&self.clients, &self.peers].into_iter();
        ports.filter_map(|port| port.credentials.as_ref())
    }

    /// When each certificate file and CA file in use stops working.
    pub fn expiries(&self) -> BTreeMap<&Path, SystemTime> {
        self.credentials().flat_map(|it| it.expiries()).collect()
    }

    /// What an operator should change.
    pub fn warnings(&self) -> Vec<String> {
        let now = SystemTime::now();
        let mut warnings = self.open_ports.clone();
        for (file, end) in self.expiries() {
            if end < now + limits::CERTIFICATE_WARNS_BEFORE {
                let ends = if end < now { "has ended" } else { "ends" };
                let (file, end) = (file.display(), humantime::format_rfc3339_seconds(end));
                warnings.push(format!(
                    "the certificate in {file} {ends} at {end}; renew it"
                ));
            }
        }
        let errors = self.reload_errors.lock();
        let errors = errors.iter();
        warnings.extend(errors.map(|error| format!("the former TLS files stay in use: {error}")));
        warnings.dedup();
        warnings
    }

    /// Reloads changed files, and logs each warning when it appears and then at intervals. It never ends.
    pub async fn follow_files(self: Arc<Self>) {
        let mut logged = BTreeMap::<String, Instant>::new();
        loop {
            let warnings = self.warnings();
            logged.retain(|warning, at| {
                warnings.contains(warning) && at.elapsed() < limits::WARNING_REPEATS_AFTER
            });
            for warning in warnings {
                logged.entry(warning).or_insert_with_key(|warning| {
                    tracing::warn!("{warning}");
                    Instant::now()
                });
            }
            if self.credentials().next().is_none() {
                return std::future::pending().await;
            }
            tokio::time::sleep(limits::TLS_RELOAD_INTERVAL).await;
            let this = self.clone();
            // Fails only while the runtime shuts down.
            let _ = tokio::task::spawn_blocking(move || this.reload()).await;
        }
    }

    fn reload(&self) {
        let mut errors = Vec::new();
        for (port, tls) in [("clients", &self.clients), ("peers", &self.peers)] {
            match tls.credentials.as_ref().map(|it| it.reload()) {
                Some(Ok(true)) => tracing::info!(server = port, "new TLS files are in use"),
                Some(Err(error)) => errors.push(error),
                Some(Ok(false)) | None => {}
            }
        }
        *self.reload_errors.lock() = errors;
    }
}

fn open_port(name: &str, tls: &PortTls, addresses: &[SocketAddr]) -> Option<String> {
    if tls.credentials.is_some() {
        let remedy = "remove --allow-plain when all clients and nodes use TLS";
        let warning = format!("the {name} port also accepts connections without TLS; {remedy}");
        return tls.allows_plain.then_some(warning);
    }
    let address = addresses.iter().find(|it| !it.ip().is_loopback())?;
    Some(format!(
        "the {name} port {address} has no TLS, so whoever reaches it can read and write all data; see docs/security.md"
    ))
}

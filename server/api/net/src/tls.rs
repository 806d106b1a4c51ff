//! This node's TLS certificates. The module loads them, reloads changed files, and produces warnings for operators.
//!
//! A node keeps its connections when its files change, so an unusable certificate would be noticed only at a restart. A
//! reload therefore never replaces a working certificate with a broken one.

mod port;

use std::{
    collections::BTreeMap,
    net::SocketAddr,
    path::Path,
    sync::Arc,
    time::{Instant, SystemTime},
};

use holdfast_config::{Config, TlsConfig};
use holdfast_tls::{Certificate, Credentials, FileError};
use parking_lot::Mutex;

pub use self::port::{Allowed, Handshakes, PeerPort, PortTls, load_credentials};
use crate::limits;

/// The TLS settings of a node's client port and peer port.
#[derive(Debug, Default)]
pub struct NodeTls {
    /// The settings of the client port.
    pub clients: PortTls,
    /// The settings of the peer port, and of outgoing calls to peers.
    pub peers: PortTls,
    /// Warnings about ports that accept connections without TLS.
    open_ports: Vec<String>,
    /// Whether the client port's certificate was issued by one of its trusted CAs at startup. That is not required.
    shared_ca_with_clients: bool,
    /// Why the last reload failed, and what is wrong with the files in use.
    file_problems: Mutex<Vec<String>>,
    /// When the files in use were last found to have no problem. The lock is held during a reload, so that older files
    /// never replace newer ones. It is taken before any other lock.
    sound_at: Mutex<Option<Instant>>,
}

impl NodeTls {
    /// Reads and checks the files that the configuration names.
    pub fn load(config: &Config) -> Result<Self, FileError> {
        let (tls, node) = (&config.tls, &config.node);
        let mut clients = PortTls::of_clients(tls)?;
        let peers = PortTls::of_peers(tls)?;
        clients.peer_port = Some(Arc::new(PeerPort {
            tls: peers.clone(),
            url: node.advertise_peer_url.clone(),
        }));
        let open_ports = [
            open_port("client", &clients, &node.client_addrs()),
            open_port("client", &PortTls::default(), &node.plain_client_addrs()),
            open_port("peer", &peers, &node.peer_addrs()),
            anonymous_peers(&peers),
        ];
        let open_ports = open_ports.into_iter().flatten().collect();
        Ok(Self::new(clients, peers, open_ports))
    }

    /// Like [`Self::load`], for a process that has only a client port, such as the proxy.
    pub fn load_for_clients(tls: &TlsConfig) -> Result<Self, FileError> {
        let clients = PortTls::of_clients(tls)?;
        // Such a process has no data directory. So only the file can tell it what was revoked before its start.
        if let Some(credentials) = &clients.credentials {
            credentials.check_revocations_are_of_own_ca()?;
        }
        Ok(Self::new(clients, PortTls::default(), Vec::new()))
    }

    /// Keeps the revocations of each port in a node's data directory, and adds those from before its start.
    pub fn keep_revocations_in(&self, dir: &Path) -> Result<(), FileError> {
        for (file, credentials) in [
            ("revoked-clients", &self.clients.credentials),
            ("revoked-peers", &self.peers.credentials),
            ("revoked-calls", &self.peers.for_calls),
        ] {
            if let Some(credentials) = credentials {
                credentials.keep_revocations_in(dir.join(file))?;
            }
        }
        *self.file_problems.lock() = self.problems_in_use();
        Ok(())
    }

    fn new(clients: PortTls, peers: PortTls, open_ports: Vec<String>) -> Self {
        let this = Self {
            shared_ca_with_clients: trusts_own_certificate(&clients),
            clients,
            peers,
            open_ports,
            file_problems: Mutex::default(),
            sound_at: Mutex::default(),
        };
        *this.file_problems.lock() = this.problems_in_use();
        this
    }

    /// Fails if clients, or a node with the same TLS files, would refuse this node's certificate, or if a CA file can
    /// verify nothing. In these cases the node still starts, but logs a warning.
    pub fn check(&self) -> Result<(), FileError> {
        self.check_trust()?;
        let clients = self.clients.credentials.as_deref();
        clients.map_or(Ok(()), |it| self.check_for_clients(it))
    }

    /// Checks the CA files, the peer port's certificate, and the version of the client port's certificate.
    fn check_trust(&self) -> Result<(), FileError> {
        self.credentials()
            .try_for_each(|it| it.check_authorities())?;
        let clients = self.clients.credentials.as_deref();
        clients.map_or(Ok(()), check_version)?;
        for own in self.peers.credentials.iter().chain(&self.peers.for_calls) {
            self.check_for_peers(own, own)?;
            self.check_not_revoked(own)?;
        }
        Ok(())
    }

    /// Checks that the CAs of `peers` accept the certificate of `holder` in each role that it has between nodes.
    fn check_for_peers(&self, holder: &Credentials, peers: &Credentials) -> Result<(), FileError> {
        let Some(serving) = self.peers.with_ca() else {
            return Ok(());
        };
        let calling = self.peers.for_calls.as_ref().unwrap_or(serving);
        let refused =
            |why| format!("nodes with this --peer-trusted-ca-file refuse the certificate: {why}");
        check_own_certificate(holder, |own| {
            if holder.files().cert == calling.files().cert {
                peers.check_client(own).map_err(refused)?;
            }
            if holder.files().cert == serving.files().cert {
                peers.check_server(own).map_err(refused)?;
            }
            Ok(())
        })
    }

    fn credentials(&self) -> impl Iterator<Item = &Arc<Credentials>> {
        let all = [
            &self.clients.credentials,
            &self.peers.credentials,
            &self.peers.for_calls,
        ];
        all.into_iter().flatten()
    }

    /// Returns the expiry time of each certificate file and CA file in use.
    pub fn expiries(&self) -> BTreeMap<&Path, SystemTime> {
        self.credentials().flat_map(|it| it.expiries()).collect()
    }

    /// Returns the TLS problems that an operator should fix.
    pub fn warnings(&self) -> Vec<String> {
        let now = SystemTime::now();
        let mut warnings = self.open_ports.clone();
        for (file, end) in self.expiries() {
            if end < now + limits::CERTIFICATE_WARNS_BEFORE {
                let verb = if end < now { "expired" } else { "expires" };
                let (file, end) = (file.display(), humantime::format_rfc3339_seconds(end));
                warnings.push(format!(
                    "the certificate in {file} {verb} at {end}; renew it"
                ));
            }
        }
        let updates = self
            .credentials()
            .filter_map(|it| it.next_revocation_update());
        for (file, due) in updates.filter(|(_, due)| *due < now) {
            let (file, due) = (file.display(), humantime::format_rfc3339_seconds(due));
            warnings.push(format!(
                "a revocation list in {file} expired at {due}, and stays in force; get a new one from its CA"
            ));
        }
        warnings.extend_from_slice(&self.file_problems.lock());
        warnings.dedup();
        warnings
    }

    /// Returns why TLS files could not be reloaded. The node keeps using the previous ones, but a restart would fail.
    pub fn file_problems(&self) -> Vec<String> {
        self.file_problems.lock().clone()
    }

    /// Reloads changed TLS files, and logs each warning when it appears and then at intervals. Never returns.
    ///
    /// `further` returns an extra warning about certificates, for problems that the files do not show.
    pub async fn follow_files(self: Arc<Self>, further: impl Fn() -> Option<String>) {
        let mut logged = BTreeMap::<String, Instant>::new();
        loop {
            let mut warnings = self.warnings();
            warnings.extend(further());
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
            self.clone().reload_now().await;
        }
    }

    /// Reads all TLS files again, and returns their problems.
    pub async fn reload_now(self: Arc<Self>) -> Vec<String> {
        let reloaded = tokio::task::spawn_blocking(move || {
            self.reload();
            self.file_problems.lock().clone()
        });
        // The reload task fails only while the runtime shuts down.
        reloaded.await.unwrap_or_default()
    }

    /// Reads all TLS files again, and blocks meanwhile. Each file that cannot be used produces a warning.
    pub fn reload(&self) {
        let mut sound_at = self.sound_at.lock();
        // Reload the peer port first, because the check of the client port may need the peer port's new CAs.
        let is_listed: Check<'_> = &|it| self.check_listed(it);
        let for_peers: Check<'_> = &|it| self.check_for_peers(it, it);
        let for_clients: Check<'_> = &|it| self.check_for_clients(it);
        let not_revoked: Check<'_> = &|it| self.check_not_revoked(it);
        let peers = self.peers.credentials.as_deref();
        let calls = self.peers.for_calls.as_deref();
        let clients = self.clients.credentials.as_deref();
        let reloads = [
            reload_port("peers", peers, &[for_peers, is_listed, not_revoked]),
            reload_port("calls", calls, &[for_peers, is_listed, not_revoked]),
            reload_port(
                "clients",
                clients,
                &[for_clients, is_listed, not_revoked, &check_version],
            ),
            reload_revocations("peers", peers),
            reload_revocations("calls", calls),
            reload_revocations("clients", clients),
        ];
        for credentials in self.credentials() {
            let count = credentials.end_untrusted_connections(limits::REMOVED_CA_CONNECTED_MAX);
            if count > 0 {
                tracing::warn!(
                    count,
                    "connections of a CA that is no longer trusted are closed"
                );
            }
        }
        // Skip the checks if the files are unchanged and were checked recently. Verifying their signatures every time
        // would be a tenth of an idle node's work.
        let is_unchanged = reloads.iter().all(|it| *it == Ok(false));
        if is_unchanged && sound_at.is_some_and(|at| at.elapsed() < limits::TLS_CHECK_INTERVAL) {
            return;
        }
        let mut problems: Vec<_> = reloads.into_iter().filter_map(Result::err).collect();
        problems.extend(self.problems_in_use());
        *sound_at = problems.is_empty().then(Instant::now);
        *self.file_problems.lock() = problems;
    }

    /// Checks that a port's certificate has an allowed peer name, if the peer port uses the same certificate file.
    fn check_listed(&self, holder: &Credentials) -> Result<(), FileError> {
        let mut of_peers = self.peers.credentials.iter().chain(&self.peers.for_calls);
        if of_peers.all(|it| it.files().cert != holder.files().cert) {
            return Ok(());
        }
        check_own_certificate(holder, |own| {
            let checked = self.peers.allowed.check(own);
            checked.map_err(|why| format!("nodes with the same settings refuse this node: {why}"))
        })
    }

    /// Checks that the certificate of `holder` is not in the peer port's revocation lists.
    fn check_not_revoked(&self, holder: &Credentials) -> Result<(), FileError> {
        let peers = self.peers.credentials.as_deref();
        check_own_certificate(holder, |own| {
            if peers.is_some_and(|it| it.is_revoked(own)) {
                return Err("--peer-crl-file revokes the certificate; issue a new one".to_owned());
            }
            Ok(())
        })
    }

    /// Checks the files of the client port. Its certificate need not be from a CA that this node knows.
    fn check_for_clients(&self, clients: &Credentials) -> Result<(), FileError> {
        let peers = self.peers.with_ca().map(Arc::as_ref);
        if let Some(peers) = peers.filter(|it| it.files().cert == clients.files().cert) {
            // The peer port may have just refused the new CA file. If the client port has the same file, it must refuse
            // it too.
            let has_same_cas = peers.files().ca == clients.files().ca;
            return self.check_for_peers(clients, if has_same_cas { clients } else { peers });
        }
        check_own_certificate(clients, |own| {
            if !own.is_valid_at(SystemTime::now()) {
                Err("the certificate has expired or is not valid yet".to_owned())
            } else if !own.may_serve {
                Err("the certificate must allow server authentication".to_owned())
            } else {
                Ok(())
            }
        })
    }

    fn problems_in_use(&self) -> Vec<String> {
        // An expired certificate is reported by a separate warning.
        let file = self
            .clients
            .credentials
            .as_ref()
            .and_then(|it| it.files().cert.as_deref());
        let end = file.and_then(|file| self.expiries().get(file).copied());
        let has_expired = end.is_some_and(|end| end < SystemTime::now());
        let checked = if has_expired {
            self.check_trust()
        } else {
            self.check()
        };
        let mut problems = Vec::from_iter(checked.err().map(|error| error.to_string()));
        let peers = self.peers.credentials.as_deref();
        if let Some(Err(error)) = peers.map(|it| self.check_listed(it)) {
            problems.push(error.to_string());
        }
        let doubts = self
            .credentials()
            .filter_map(|it| it.doubtful_revocations());
        problems.extend(doubts.map(|doubt| doubt.to_string()));
        if self.shared_ca_with_clients && !trusts_own_certificate(&self.clients) {
            let problem = "the CAs in --trusted-ca-file no longer accept --cert-file, so clients that trust only them \
                           refuse this node";
            problems.push(problem.to_owned());
        }
        problems
    }
}

type Check<'a> = &'a dyn Fn(&Credentials) -> Result<(), FileError>;

/// Switches a port to its changed TLS files if they pass every check that the current files pass. Returns whether it
/// has switched.
fn reload_port(
    name: &str,
    used: Option<&Credentials>,
    checks: &[Check<'_>],
) -> Result<bool, String> {
    let Some(used) = used else {
        return Ok(false);
    };
    let mut passed = checks.iter().filter(|check| check(used).is_ok());
    let is_new = used
        .reload_if(|new| passed.try_for_each(|check| check(new)))
        .map_err(|error| format!("the former TLS files stay in use: {error}"))?;
    if is_new {
        tracing::info!(server = name, "new TLS files are in use");
    }
    Ok(is_new)
}

/// Switches a port to its changed revocation lists, even if they revoke this node's own certificate. Returns whether
/// it has switched.
fn reload_revocations(name: &str, used: Option<&Credentials>) -> Result<bool, String> {
    let Some(used) = used else {
        return Ok(false);
    };
    let is_new = used
        .reload_revocations()
        .map_err(|error| format!("the former revocation lists stay in use: {error}"))?;
    if is_new {
        tracing::info!(server = name, "new revocation lists are in use");
    }
    Ok(is_new)
}

/// Checks that the certificate of the client port is not X.509 version 1, which cannot list host names.
fn check_version(clients: &Credentials) -> Result<(), FileError> {
    check_own_certificate(clients, |own| {
        if own.is_old_version {
            let why = "the certificate is of version 1, so it has no host, and clients refuse it as --cert-file; \
                       `holdfastctl cert node NAME HOST` makes a good one, and docs/security.md has the commands for \
                       openssl";
            return Err(why.to_owned());
        }
        Ok(())
    })
}

fn check_own_certificate(
    holder: &Credentials,
    check: impl FnOnce(&Certificate) -> Result<(), String>,
) -> Result<(), FileError> {
    let Some((own, path)) = holder.certificate().zip(holder.files().cert.clone()) else {
        return Ok(());
    };
    check(&own).map_err(|why| FileError { path, why })
}

fn trusts_own_certificate(port: &PortTls) -> bool {
    port.with_ca()
        .is_some_and(|it| it.certificate().is_some_and(|own| it.trusts_server(&own)))
}

fn anonymous_peers(tls: &PortTls) -> Option<String> {
    let warning = "the peer port has TLS without a CA, so anyone with access can read and write all data; see docs/security.md";
    (tls.is_required() && !tls.identifies_callers()).then(|| warning.to_owned())
}

fn open_port(name: &str, tls: &PortTls, addresses: &[SocketAddr]) -> Option<String> {
    if tls.credentials.is_some() {
        let remedy =
            "remove --allow-plain when all clients and nodes use TLS, or give etcd's URLs https";
        let warning = format!("the {name} port also accepts connections without TLS; {remedy}");
        return tls.allows_plain.then_some(warning);
    }
    let address = addresses.iter().find(|it| !it.ip().is_loopback())?;
    Some(format!(
        "the {name} port {address} has no TLS, so anyone with access can read and write all data; see docs/security.md"
    ))
}

#[cfg(test)]
mod tests;

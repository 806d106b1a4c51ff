//! TLS between the harness and its cluster. It is configured once per process, and all connections are created here.

use std::{ffi::OsString, path::PathBuf, sync::OnceLock, time::SystemTime};

use holdfast_client::{Client, ClientBuilder};
use holdfast_tls::{
    Credentials, Dialer, FileError, Files,
    authority::{self, Authority, Holder},
};
use tempfile::TempDir;
use tonic::{service::interceptor::InterceptedService, transport};

use crate::{
    history::keyspace_name,
    users::{self, WithToken},
};

static CHOSEN: OnceLock<Chosen> = OnceLock::new();

struct Chosen {
    files: Files,
    dialer: Dialer,
    /// The CA of the nodes that the harness starts.
    authority: Option<Authority>,
    /// With `--revocation`: the files of a revoked client, and the list that names it.
    revoked: Option<(Files, PathBuf)>,
}

/// The options for TLS.
#[derive(clap::Args)]
#[command(next_help_heading = "TLS")]
pub struct TlsArgs {
    /// Start the local cluster with TLS on all ports, and with certificates of a new CA
    #[arg(long, global = true, conflicts_with_all = ["cacert", "cert", "key"])]
    pub tls: bool,
    /// With --tls: revoke the certificate of one client, and give all nodes and proxies the list
    #[arg(long, global = true, requires = "tls")]
    revocation: bool,
    /// For an existing cluster: use TLS, and trust the CAs in this file
    #[arg(long, global = true, value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// For an existing cluster: present this client certificate
    #[arg(long, global = true, value_name = "FILE")]
    cert: Option<PathBuf>,
    /// Private key of --cert
    #[arg(long, global = true, value_name = "FILE")]
    key: Option<PathBuf>,
}

impl TlsArgs {
    /// Applies these options to the whole process. With `--tls`, returns the temporary directory of the new CA, which
    /// is deleted on drop.
    pub fn choose(self) -> anyhow::Result<Option<TempDir>> {
        let dir = self.tls.then(tempfile::tempdir).transpose()?;
        let authority = dir.as_ref().map(|dir| Authority::open(dir.path()));
        let authority = authority.transpose()?;
        let files = match &authority {
            Some(authority) => authority.issue(
                users::certified().unwrap_or("harness"),
                Holder::Client,
                until(),
            )?,
            None => Files {
                cert: self.cert,
                key: self.key,
                ca: self.cacert,
            },
        };
        let mut revoked = None;
        if let (true, Some(authority), Some(dir)) = (self.revocation, &authority, &dir) {
            let files = authority.issue("revoked", Holder::Client, until())?;
            authority.revoke_name("revoked")?;
            revoked = Some((files, dir.path().join(authority::LIST_FILE)));
        }
        if files != Files::default() {
            let dialer = Dialer::ToHost(Credentials::load(files.clone())?);
            CHOSEN.get_or_init(|| Chosen {
                files,
                dialer,
                authority,
                revoked,
            });
        }
        Ok(dir)
    }
}

fn until() -> SystemTime {
    SystemTime::now() + authority::VALIDITY
}

/// Returns the builder from which every client of the harness starts. It has the TLS settings.
pub fn client_without_password() -> ClientBuilder {
    Client::builder().tls(CHOSEN.get().map(|chosen| chosen.files.clone()))
}

/// Returns a builder with the TLS settings and the operator's credentials.
pub fn client() -> ClientBuilder {
    let client = client_without_password();
    match users::operator() {
        Some((name, password)) => client.user(name, password),
        None => client,
    }
}

/// A gRPC channel for requests that bypass `holdfast-client`. It adds a token.
pub type Channel = InterceptedService<transport::Channel, WithToken>;

/// Creates a channel with the operator's token. It connects on first use.
pub fn channel(endpoint: &transport::Endpoint) -> Channel {
    InterceptedService::new(dialer().channel(endpoint), WithToken::OfOperator)
}

/// Returns the dialer for connections that bypass `holdfast-client`.
pub fn dialer() -> &'static Dialer {
    CHOSEN.get().map_or(&Dialer::Plain, |chosen| &chosen.dialer)
}

/// Returns the flags that give `holdfastctl` the TLS settings of the harness.
pub fn client_flags() -> Vec<OsString> {
    let Some(Chosen { files, .. }) = CHOSEN.get() else {
        return Vec::new();
    };
    let flags = [
        ("--cacert", &files.ca),
        ("--cert", &files.cert),
        ("--key", &files.key),
    ];
    let given = flags.map(|(flag, path)| Some([flag.into(), path.as_ref()?.into()]));
    given.into_iter().flatten().flatten().collect()
}

/// Returns the `holdfast-jepsen` flags that reproduce the current TLS settings.
pub fn own_flags() -> Vec<OsString> {
    match CHOSEN.get() {
        Some(chosen) if chosen.revoked.is_some() => vec!["--tls".into(), "--revocation".into()],
        Some(chosen) if chosen.authority.is_some() => vec!["--tls".into()],
        _ => client_flags(),
    }
}

/// Issues a certificate for a node that the harness starts, and returns the node's TLS flags. Returns no flags without
/// `--tls`.
pub fn node_flags(name: &str) -> Result<Vec<OsString>, FileError> {
    let Some(ca) = CHOSEN.get().and_then(|chosen| chosen.authority.as_ref()) else {
        return Ok(Vec::new());
    };
    // Add the first keyspace's host name to the certificate, because a proxy may reach the node under that name.
    let hosts = [format!("{}.localhost", keyspace_name(1))];
    let mut flags = authority::node_flags(&ca.issue(name, Holder::Node(&hosts), until())?);
    // With users, a spare joins only if it is on the list of peers.
    flags.extend(["--peer-cert-allowed-hostname", authority::PEER_HOST].map(OsString::from));
    flags.extend(revocation_flag("--client-crl-file"));
    flags.extend(revocation_flag("--peer-crl-file"));
    Ok(flags)
}

/// Issues a certificate for a proxy, and returns the TLS flags for both of its sides.
pub fn proxy_flags(name: &str) -> Result<Vec<OsString>, FileError> {
    let mut flags = client_flags();
    // A proxy takes the same TLS flags as a node's client port.
    for flag_and_value in node_flags(name)?.chunks(2) {
        if !flag_and_value[0].to_string_lossy().starts_with("--peer-") {
            flags.extend_from_slice(flag_and_value);
        }
    }
    Ok(flags)
}

fn revocation_flag(flag: &str) -> Vec<OsString> {
    let revoked = CHOSEN.get().and_then(|chosen| chosen.revoked.as_ref());
    revoked.map_or_else(Vec::new, |(_, list)| vec![flag.into(), list.into()])
}

/// Returns the clients that every port of a cluster with `--tls` must refuse, each with its description.
pub fn strangers() -> Vec<(&'static str, Files)> {
    let Some(chosen) = CHOSEN.get().filter(|chosen| chosen.authority.is_some()) else {
        return Vec::new();
    };
    let anonymous = Files {
        ca: chosen.files.ca.clone(),
        ..Files::default()
    };
    let mut strangers = vec![("without a certificate", anonymous)];
    if let Some((files, _)) = &chosen.revoked {
        strangers.push(("with a revoked certificate", files.clone()));
    }
    strangers
}

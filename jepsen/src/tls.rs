//! TLS between the harness and its cluster. It is configured once per process, and all connections are created here.

use std::{ffi::OsString, path::PathBuf, sync::OnceLock, time::SystemTime};

use holdfast_client::{Client, ClientBuilder};
use holdfast_tls::{
    Credentials, Dialer, FileError, Files,
    authority::{self, Authority, Holder},
};
use tempfile::TempDir;
use tonic::{service::interceptor::InterceptedService, transport};

use crate::users::{self, WithToken};

static CHOSEN: OnceLock<Chosen> = OnceLock::new();

struct Chosen {
    files: Files,
    dialer: Dialer,
    /// The CA of the nodes that the harness starts.
    authority: Option<Authority>,
}

/// The options for TLS.
#[derive(clap::Args)]
#[command(next_help_heading = "TLS")]
pub struct TlsArgs {
    /// Start the local cluster with TLS on all ports, and with certificates of a new CA
    #[arg(long, global = true, conflicts_with_all = ["cacert", "cert", "key"])]
    pub tls: bool,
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
            Some(authority) => authority.issue("harness", Holder::Client, until())?,
            None => Files {
                cert: self.cert,
                key: self.key,
                ca: self.cacert,
            },
        };
        if files != Files::default() {
            let dialer = Dialer::ToHost(Credentials::load(files.clone())?);
            CHOSEN.get_or_init(|| Chosen {
                files,
                dialer,
                authority,
            });
        }
        Ok(dir)
    }
}

fn until() -> SystemTime {
    SystemTime::now() + authority::VALIDITY
}

/// Returns the builder from which every client of the harness starts. It has the TLS settings and the operator's
/// credentials.
pub fn client() -> ClientBuilder {
    let client = Client::builder().tls(CHOSEN.get().map(|chosen| chosen.files.clone()));
    match users::operator() {
        Some((name, password)) => client.user(name, password),
        None => client,
    }
}

/// A gRPC channel for requests that bypass `holdfast-client`. It adds the operator's token.
pub type Channel = InterceptedService<transport::Channel, WithToken>;

/// Creates a channel that connects on first use.
pub fn channel(endpoint: &transport::Endpoint) -> Channel {
    InterceptedService::new(dialer().channel(endpoint), WithToken)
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
    let mut flags = authority::node_flags(&ca.issue(name, Holder::Node(&[]), until())?);
    flags.extend(["--name".into(), name.into()]);
    Ok(flags)
}

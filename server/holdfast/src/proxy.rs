//! `holdfast proxy`: its flags and its stop signals. `holdfast-proxy` does the work.

use std::{num::NonZeroUsize, path::PathBuf};

use clap::Args;
use holdfast_proxy::{Address, Server, Settings, StartError};
use holdfast_server::config::{Config, LogConfig, TlsConfig, log_level_problem};
use holdfast_tls::Files;
use tokio::signal::unix::{SignalKind, signal};

/// Run a proxy beside an application, so that the loss of a node fails none of its calls
///
/// The proxy serves etcd's API, in gRPC and JSON. It uses a near node, leaves one that fails or hangs, repeats writes
/// safely, and resumes watches, keep-alives and locks. It stores nothing, and is no member of the cluster.
///
/// On SIGTERM or SIGINT, it finishes the running calls and stops.
#[derive(Args, Debug)]
pub struct ProxyArgs {
    /// Where the application connects: HOST:PORT, or unix:PATH
    #[arg(long, value_name = "ADDRESS")]
    listen: Address,
    /// Client addresses of the nodes; list all except arbiters
    #[arg(
        long,
        required = true,
        env = "HOLDFAST_ENDPOINTS",
        value_delimiter = ',',
        value_name = "URL,..."
    )]
    endpoints: Vec<String>,
    /// Prefer the nodes of this zone [default: the nearest nodes]
    #[arg(long, env = "HOLDFAST_ZONE", value_name = "ZONE")]
    zone: Option<String>,
    /// The keyspace of each call that selects none
    #[arg(long, env = "HOLDFAST_KEYSPACE", value_name = "NAME")]
    keyspace: Option<String>,
    /// Domains whose subdomains select a keyspace, besides those of the nodes
    #[arg(
        long,
        default_value = "localhost",
        value_delimiter = ',',
        value_name = "DOMAIN,..."
    )]
    keyspace_domains: Vec<String>,
    /// Use TLS to the nodes, and trust the CAs in this file [default for https://: those of the system]
    #[arg(long, value_name = "FILE")]
    cacert: Option<PathBuf>,
    /// Present this client certificate to the nodes. Every caller without a token gets the rights of its user
    #[arg(long, requires = "key", value_name = "FILE")]
    cert: Option<PathBuf>,
    /// Private key of --cert
    #[arg(long, requires = "cert", value_name = "FILE")]
    key: Option<PathBuf>,
    /// Serve the application with TLS and this certificate
    #[arg(long, requires = "key_file", value_name = "FILE")]
    cert_file: Option<PathBuf>,
    /// Private key of --cert-file
    #[arg(long, requires = "cert_file", value_name = "FILE")]
    key_file: Option<PathBuf>,
    /// Accept only callers with a certificate of a CA in this file
    #[arg(long, requires = "cert_file", value_name = "FILE")]
    trusted_ca_file: Option<PathBuf>,
    /// Refuse callers whose certificate is on a revocation list in this file, and close their connections
    #[arg(long, requires = "trusted_ca_file", value_name = "FILE")]
    client_crl_file: Option<PathBuf>,
    /// Lowest version of TLS for callers: TLS1.2 or TLS1.3 [default: TLS1.2]
    #[arg(long, requires = "cert_file", value_name = "VERSION")]
    tls_min_version: Option<String>,
    /// Highest version of TLS for callers: TLS1.2 or TLS1.3 [default: the newest]
    #[arg(long, requires = "cert_file", value_name = "VERSION")]
    tls_max_version: Option<String>,
    /// Allow callers only these cipher suites, as on a node
    #[arg(
        long,
        requires = "cert_file",
        value_delimiter = ',',
        value_name = "NAME,..."
    )]
    cipher_suites: Vec<String>,
    /// Permissions of the Unix socket, in octal
    #[arg(long, default_value = "600", value_parser = mode, value_name = "MODE")]
    socket_mode: u32,
    /// Number of threads for calls
    #[arg(long, default_value = "1", value_name = "N")]
    pub worker_threads: NonZeroUsize,
    /// What to log to standard error: error, warn, info, debug, trace, off, or a filter
    #[arg(long, default_value = "info", value_parser = log_level, value_name = "FILTER")]
    log_level: String,
}

fn mode(text: &str) -> Result<u32, &'static str> {
    let mode = u32::from_str_radix(text, 8).ok();
    mode.filter(|mode| *mode <= 0o777)
        .ok_or("expected three octal digits, such as 660")
}

fn log_level(text: &str) -> Result<String, &'static str> {
    log_level_problem(text).map_or_else(|| Ok(text.to_owned()), Err)
}

/// Returns `None` if no file is given.
fn files(cert: Option<PathBuf>, key: Option<PathBuf>, ca: Option<PathBuf>) -> Option<Files> {
    Some(Files { cert, key, ca }).filter(|files| *files != Files::default())
}

impl ProxyArgs {
    pub fn log(&self) -> LogConfig {
        LogConfig {
            level: self.log_level.clone(),
            ..Config::default().log
        }
    }
}

/// Runs the proxy until it gets a stop signal.
pub async fn run(args: ProxyArgs) -> anyhow::Result<()> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let server = Server::bind(Settings {
        listen: args.listen,
        socket_mode: args.socket_mode,
        own_tls: TlsConfig {
            cert_file: args.cert_file.unwrap_or_default(),
            key_file: args.key_file.unwrap_or_default(),
            trusted_ca_file: args.trusted_ca_file.unwrap_or_default(),
            client_crl_file: args.client_crl_file.unwrap_or_default(),
            min_version: args.tls_min_version.unwrap_or_default(),
            max_version: args.tls_max_version.unwrap_or_default(),
            cipher_suites: args.cipher_suites,
            ..TlsConfig::default()
        },
        endpoints: args.endpoints,
        nodes_tls: files(args.cert, args.key, args.cacert),
        zone: args.zone,
        keyspace: args
            .keyspace
            .filter(|name| !name.is_empty())
            .map(TryInto::try_into)
            .transpose()
            .map_err(|_| anyhow::anyhow!("--keyspace is not the name of a keyspace"))?,
        keyspace_domains: args.keyspace_domains,
    })?;
    let stopped = async move {
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    };
    server.serve(Box::pin(stopped)).await;
    Ok(())
}

/// Returns whether the command line caused the error.
pub fn is_refusal(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(StartError::Refused(_)))
}

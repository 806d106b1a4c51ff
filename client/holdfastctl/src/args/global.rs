//! The options that every command takes.

use std::{path::PathBuf, time::Duration};

use clap::{Args as ClapArgs, ValueEnum};
use holdfast_client::{Client, ClientBuilder, TlsFiles};
use holdfast_tls::{Credentials, Dialer, FileError};

use holdfast_settings::password_file;

use super::{duration, values::one_zone};
use crate::{encoding::Encoding, exit::Failure, output::Format, password};

#[derive(Debug, ClapArgs)]
#[command(next_help_heading = "Global options")]
pub struct Global {
    /// Addresses of nodes of one cluster; the other nodes are discovered
    #[arg(
        long,
        global = true,
        env = "HOLDFAST_ENDPOINTS",
        value_delimiter = ',',
        default_value = holdfast_client::DEFAULT_ENDPOINT,
        value_name = "HOST:PORT,..."
    )]
    pub endpoints: Vec<String>,
    /// Use TLS, and trust the CAs in this file [default for https://: those of the system]
    #[arg(long, global = true, env = "HOLDFAST_CACERT", value_name = "FILE")]
    pub cacert: Option<PathBuf>,
    /// Use TLS, and present this client certificate
    #[arg(long, global = true, env = "HOLDFAST_CERT", value_name = "FILE")]
    pub cert: Option<PathBuf>,
    /// Private key of --cert
    #[arg(long = "key", global = true, env = "HOLDFAST_KEY", value_name = "FILE")]
    pub cert_key: Option<PathBuf>,
    /// Sign in as this user; prompts for the password if none is given
    #[arg(
        long,
        global = true,
        env = "HOLDFAST_USER",
        hide_env_values = true,
        value_name = "NAME[:PASSWORD]"
    )]
    pub user: Option<String>,
    /// Password of --user; with this option, the user name may contain a colon
    #[arg(
        long,
        global = true,
        env = "HOLDFAST_PASSWORD",
        hide_env_values = true,
        value_name = "PASSWORD"
    )]
    pub password: Option<String>,
    /// Read the password of --user from this file, which has one line
    #[arg(
        long,
        global = true,
        env = "HOLDFAST_PASSWORD_FILE",
        value_name = "FILE"
    )]
    pub password_file: Option<PathBuf>,
    #[arg(skip)]
    pub token: Option<http::HeaderValue>,
    /// Keyspace to use [default: that of the user, or default]
    #[arg(long, global = true, env = "HOLDFAST_KEYSPACE", value_name = "NAME")]
    pub keyspace: Option<String>,
    /// Prefer the nodes of this zone [default: the nearest zone]
    #[arg(long, global = true, env = "HOLDFAST_ZONE", value_parser = one_zone, value_name = "ZONE")]
    pub zone: Option<String>,
    /// Timeout for connecting, and for each request with its retries (units: ms, s, m, h, d)
    #[arg(long, global = true, default_value = "5s", value_parser = duration, value_name = "TIME")]
    pub timeout: Duration,
    /// Output format [default: plain; table for cluster state on a terminal]
    #[arg(short, long, global = true, value_enum)]
    pub output: Option<Format>,
    /// Output format as in etcdctl, whose JSON has keys and values in base64
    #[arg(
        short,
        long,
        global = true,
        value_enum,
        conflicts_with = "output",
        value_name = "FORMAT"
    )]
    pub write_out: Option<WriteOut>,
    /// Read and print keys and values in hexadecimal
    #[arg(long, global = true, conflicts_with = "base64")]
    pub hex: bool,
    /// Read and print keys and values in base64
    #[arg(long, global = true)]
    pub base64: bool,
}

impl Global {
    /// Trims the endpoints and removes empty ones. If all are empty, the list is kept, so that connecting reports an
    /// error.
    pub fn trim_endpoints(&mut self) {
        let trimmed = self.endpoints.iter().map(|entry| entry.trim().to_owned());
        let trimmed: Vec<String> = trimmed.filter(|entry| !entry.is_empty()).collect();
        if !trimmed.is_empty() {
            self.endpoints = trimmed;
        }
    }

    /// Splits `--user NAME:PASSWORD` into name and password. Reads the password from its file, or prompts for it.
    pub fn complete_user(&mut self) -> Result<(), Failure> {
        if let Some(path) = &self.password_file {
            if self.user.is_none() {
                return Err(Failure::usage("--password-file needs --user"));
            }
            if self.password.is_some() {
                return Err(Failure::usage(
                    "give only one of --password and --password-file, or of their variables",
                ));
            }
            let unusable =
                |why| Failure::usage(format!("--password-file {}: {why}", path.display()));
            self.password = Some(password_file::read(path).map_err(unusable)?);
        }
        if let Some(user) = &self.user {
            let (name, password) = name_and_password(user, self.password.as_deref())?;
            (self.user, self.password) = (Some(name), Some(password));
        }
        Ok(())
    }

    /// Gets an auth token for requests that bypass the client library. Does nothing without a user, or if
    /// authentication is disabled.
    pub async fn sign_in(&mut self) -> Result<(), Failure> {
        let (Some(user), Some(password)) = (&self.user, &self.password) else {
            return Ok(());
        };
        let client = self.client().connect().await?;
        match client.authenticate(user, password).await {
            Err(error) if error.to_string().contains("authentication is not enabled") => {}
            token => self.token = token?.parse().ok(),
        }
        Ok(())
    }

    /// Returns the TLS files from the options, or `None` if none is given.
    pub fn tls(&self) -> Option<TlsFiles> {
        tls_files(&self.cacert, &self.cert, &self.cert_key)
    }

    /// Returns a dialer for connections that bypass the client library. It uses TLS whenever the library would.
    pub fn dialer(&self) -> Result<Dialer, FileError> {
        let has_https = self.endpoints.iter().any(|url| url.starts_with("https://"));
        let files = self.tls().or(has_https.then(TlsFiles::default));
        let credentials = files.map(Credentials::load).transpose()?;
        Ok(credentials.map_or(Dialer::Plain, Dialer::ToHost))
    }

    /// Returns a client builder that is configured with these options.
    pub fn client(&self) -> ClientBuilder {
        let mut builder = Client::builder()
            .endpoints(&self.endpoints)
            .tls(self.tls())
            .timeout(self.timeout)
            .connect_timeout(self.timeout);
        if let (Some(user), Some(password)) = (&self.user, &self.password) {
            builder = builder.user(user, password);
        }
        if let Some(zone) = &self.zone {
            builder = builder.zone(zone);
        }
        if let Some(keyspace) = &self.keyspace {
            builder = builder.keyspace(keyspace);
        }
        builder
    }

    pub fn encoding(&self) -> Encoding {
        match (self.hex, self.base64) {
            (true, _) => Encoding::Hex,
            (_, true) => Encoding::Base64,
            _ => Encoding::Text,
        }
    }
}

/// Parses `NAME[:PASSWORD]` as etcdctl does. Prompts for the password if none is given.
pub fn name_and_password(user: &str, password: Option<&str>) -> Result<(String, String), Failure> {
    Ok(
        match password
            .map(|password| (user, password))
            .or(user.split_once(':'))
        {
            Some((name, password)) => (name.to_owned(), password.to_owned()),
            None => (
                user.to_owned(),
                password::ask(&format!("Password of {user}: "))?,
            ),
        },
    )
}

/// Returns `None` if none of the three files is given.
pub fn tls_files(
    ca: &Option<PathBuf>,
    cert: &Option<PathBuf>,
    key: &Option<PathBuf>,
) -> Option<TlsFiles> {
    let [ca, cert, key] = [ca, cert, key].map(Option::clone);
    Some(TlsFiles { cert, key, ca }).filter(|files| *files != TlsFiles::default())
}

#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum WriteOut {
    Simple,
    Json,
    Table,
}

impl WriteOut {
    pub fn format(self) -> Format {
        match self {
            Self::Simple => Format::Plain,
            Self::Json => Format::Json,
            Self::Table => Format::Table,
        }
    }
}

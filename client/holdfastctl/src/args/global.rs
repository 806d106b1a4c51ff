//! The options that every command takes.

use std::time::Duration;

use clap::{Args as ClapArgs, ValueEnum};
use holdfast_client::{Client, ClientBuilder};

use super::duration;
use crate::{encoding::Encoding, output::Format};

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
    /// Keyspace to use [default: default]
    #[arg(long, global = true, env = "HOLDFAST_KEYSPACE", value_name = "NAME")]
    pub keyspace: Option<String>,
    /// Prefer the nodes of this zone [default: the nearest zone]
    #[arg(long, global = true, env = "HOLDFAST_ZONE", value_name = "ZONE")]
    pub zone: Option<String>,
    /// Timeout for connecting, and for each request with its retries (units: ms, s, m, h)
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
    /// Removes spaces and empty entries. A list of only empty entries stays, so that it is refused.
    pub fn trim_endpoints(&mut self) {
        let trimmed = self.endpoints.iter().map(|entry| entry.trim().to_owned());
        let trimmed: Vec<String> = trimmed.filter(|entry| !entry.is_empty()).collect();
        if !trimmed.is_empty() {
            self.endpoints = trimmed;
        }
    }

    /// The settings of a client for these options.
    pub fn client(&self) -> ClientBuilder {
        let mut builder = Client::builder()
            .endpoints(&self.endpoints)
            .timeout(self.timeout)
            .connect_timeout(self.timeout);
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

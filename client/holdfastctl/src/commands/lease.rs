//! The `lease` commands `grant`, `revoke`, `timetolive`, `list` and `keep-alive`, with the output of etcdctl.

use clap::Subcommand;
use holdfast_client::{
    Client, ErrorKind,
    proto::etcdserverpb::{LeaseKeepAliveResponse, ResponseHeader},
};
use serde_json::{Value, json};

use crate::{
    args::{lease_id, ttl},
    encoding::Encoding,
    exit::{Code, Failure},
    output::{self, Format, Screen},
};

#[derive(Debug, Subcommand)]
pub enum LeaseCommand {
    /// Create a lease
    Grant {
        /// Time to live, in seconds or with a unit
        #[arg(value_parser = ttl)]
        ttl: i64,
    },
    /// End a lease and delete its keys
    Revoke {
        /// The lease, in hexadecimal
        #[arg(value_parser = lease_id)]
        id: i64,
    },
    /// Show the remaining time of a lease
    Timetolive {
        /// The lease, in hexadecimal
        #[arg(value_parser = lease_id)]
        id: i64,
        /// Also list its keys
        #[arg(long)]
        keys: bool,
    },
    /// List all leases
    List,
    /// Renew a lease until it is lost or the program is stopped
    KeepAlive {
        /// The lease, in hexadecimal
        #[arg(value_parser = lease_id)]
        id: i64,
        /// Renew it once and exit
        #[arg(long)]
        once: bool,
    },
}

pub async fn run(
    client: &Client,
    command: LeaseCommand,
    screen: &mut Screen,
) -> Result<Code, Failure> {
    match command {
        LeaseCommand::Grant { ttl } => {
            let granted = client.lease_grant(ttl).await?;
            let (id, ttl) = (granted.id, granted.ttl);
            let fields = if screen.like_etcdctl {
                json!({ "ID": id, "TTL": ttl, "Error": "" })
            } else {
                json!({ "id": id, "ttl": ttl })
            };
            let text = format!("lease {id:016x} granted with TTL({ttl}s)");
            show(text, granted.header, fields, screen)?;
        }
        LeaseCommand::Revoke { id } => {
            let header = client.lease_revoke(id).await?.header;
            match screen.format {
                Format::Json => {
                    screen.json(&json!({ "header": output::header(header.as_ref()) }))?
                }
                _ => screen.line(format!("lease {id:016x} revoked"))?,
            }
        }
        LeaseCommand::Timetolive { id, keys } => time_to_live(client, id, keys, screen).await?,
        LeaseCommand::List => {
            let list = client.leases().await?;
            let mut text = format!("found {} leases", list.leases.len());
            text.extend(
                list.leases
                    .iter()
                    .map(|lease| format!("\n{:016x}", lease.id)),
            );
            let leases = list.leases.iter().map(|lease| json!({ "id": lease.id }));
            let fields = json!({ "leases": leases.collect::<Value>() });
            show(text, list.header, fields, screen)?;
        }
        LeaseCommand::KeepAlive { id, once: true } => {
            show_renewal(&client.lease_keep_alive_once(id).await?, screen)?;
        }
        LeaseCommand::KeepAlive { id, once: false } => {
            match keep_alive(client, id, screen).await {
                Err(Failure::Request(error))
                    if matches!(error.kind(), ErrorKind::LeaseNotFound) => {}
                other => other?,
            }
            if screen.format != Format::Json {
                screen.line(format!("lease {id:016x} expired or revoked."))?;
            }
        }
    }
    Ok(Code::Ok)
}

/// Renews the lease until the server reports that it is gone. Retries after an outage, because a lease can outlive one.
async fn keep_alive(client: &Client, id: i64, screen: &mut Screen) -> Result<(), Failure> {
    loop {
        show_renewal(&client.lease_keep_alive_once(id).await?, screen)?;
        let keeper = client.lease_keep_alive(id).await?;
        while let Ok(renewal) = keeper.renewed().await {
            show_renewal(&renewal, screen)?;
        }
    }
}

fn show_renewal(renewal: &LeaseKeepAliveResponse, screen: &mut Screen) -> Result<(), Failure> {
    let (id, ttl) = (renewal.id, renewal.ttl);
    let fields = if screen.like_etcdctl {
        json!({ "ID": id, "TTL": ttl })
    } else {
        json!({ "id": id, "ttl": ttl })
    };
    let text = format!("lease {id:016x} keepalived with TTL({ttl})");
    show(text, renewal.header, fields, screen)
}

async fn time_to_live(
    client: &Client,
    id: i64,
    with_keys: bool,
    screen: &mut Screen,
) -> Result<(), Failure> {
    let request = client.lease_time_to_live(id);
    let lease = if with_keys { request.keys() } else { request }.await?;
    let (ttl, granted) = (lease.ttl, lease.granted_ttl);
    let mut text = format!("lease {id:016x} granted with TTL({granted}s), remaining({ttl}s)");
    if ttl == -1 {
        text = format!("lease {id:016x} already expired");
    } else if with_keys {
        let keys = lease.keys.iter().map(|key| screen.encoding.show(key));
        text += &format!(", attached keys([{}])", keys.collect::<Vec<_>>().join(" "));
    }
    let keys =
        |encoding: Encoding| -> Value { lease.keys.iter().map(|key| encoding.json(key)).collect() };
    let fields = if screen.like_etcdctl {
        let keys = (!lease.keys.is_empty()).then(|| keys(Encoding::Base64));
        json!({ "id": id, "ttl": ttl, "granted-ttl": granted, "keys": keys })
    } else {
        json!({ "id": id, "ttl": ttl, "granted_ttl": granted, "keys": keys(screen.encoding) })
    };
    show(text, lease.header, fields, screen)
}

/// Prints `text`, or in JSON format `fields` and the response header. etcdctl's format has the header fields at the top
/// level.
fn show(
    text: String,
    header: Option<ResponseHeader>,
    mut fields: Value,
    screen: &mut Screen,
) -> Result<(), Failure> {
    if screen.format == Format::Json {
        match output::header(header.as_ref()) {
            Value::Object(header) if screen.like_etcdctl => {
                for (name, value) in header {
                    fields[name] = value;
                }
            }
            header => fields["header"] = header,
        }
        screen.json(&fields)?;
    } else {
        screen.line(text)?;
    }
    screen.flush()
}

//! Finds the keyspace that a host name selects. The proxy must do that, because a node does not see the host name that
//! the application used.
//!
//! A name selects the same keyspace as on a node. So the proxy asks the nodes for their domains, and passes on no call
//! with such a name before one has answered.

use std::net::Ipv4Addr;

use holdfast_client::relay::{Class, Patience, Relay};
use holdfast_proto::{
    Rpc,
    metadata::{KEYSPACE_DOMAINS, keyspace_of_host},
};
use http::{HeaderMap, HeaderValue, Uri, header};
use tokio::{
    sync::{Mutex, watch},
    time::Instant,
};
use tonic::Status;

use crate::limits;

/// A gRPC frame with an empty message.
const EMPTY_MESSAGE: &[u8] = &[0; holdfast_proto::framing::PREFIX_BYTES];

/// The domains whose direct subdomains name keyspaces.
pub(crate) struct Domains {
    /// Those of `--keyspace-domains`.
    own: Vec<String>,
    /// Those of the nodes, separated by commas, and when they were last asked for. `None` until a node has answered.
    of_nodes: watch::Sender<Option<(String, Instant)>>,
    /// Held while known domains are asked for again, so that concurrent calls share one request.
    asking_again: Mutex<()>,
}

impl Domains {
    pub(crate) fn new(own: Vec<String>) -> Self {
        Self {
            own,
            of_nodes: watch::Sender::new(None),
            asking_again: Mutex::new(()),
        }
    }

    /// Returns the keyspace that `host` selects, if any. Fails if that is unknown, because no node has ever answered.
    pub(crate) async fn keyspace<'a>(
        &self,
        host: &'a str,
        relay: &Relay,
        patience: Patience,
    ) -> Result<Option<&'a str>, Status> {
        if let Some(name) = keyspace_of_host(host, &self.own) {
            return Ok(Some(name));
        }
        let is_address = host.starts_with('[') || host.parse::<Ipv4Addr>().is_ok();
        if is_address || !host.contains('.') {
            return Ok(None);
        }
        let domains = Box::pin(self.of_nodes(relay, patience)).await?;
        Ok(keyspace_of_host(host, &Vec::from_iter(domains.split(','))))
    }

    async fn of_nodes(&self, relay: &Relay, patience: Patience) -> Result<String, Status> {
        let turn = self.asking_again.lock().await;
        let known = self.of_nodes.borrow().clone();
        let domains = match known {
            Some((known, asked_at)) if asked_at.elapsed() < limits::DOMAINS_AGE_MAX => {
                return Ok(known);
            }
            Some((known, _)) => {
                let briefly = Patience {
                    deadline: Some(Instant::now() + limits::DOMAINS_WAIT_MAX),
                    retry_for: None,
                };
                ask(relay, briefly).await.unwrap_or(known)
            }
            None => {
                // Each of the first calls waits for a node as long as its own caller allows.
                drop(turn);
                ask(relay, patience).await?
            }
        };
        self.of_nodes
            .send_replace(Some((domains.clone(), Instant::now())));
        Ok(domains)
    }
}

/// Asks a node for its domains. They are in the response to a health check, which needs no user.
async fn ask(relay: &Relay, patience: Patience) -> Result<String, Status> {
    let headers = HeaderMap::from_iter([
        (
            header::CONTENT_TYPE,
            HeaderValue::from_static("application/grpc"),
        ),
        (header::TE, HeaderValue::from_static("trailers")),
    ]);
    let path = Uri::from_static(Rpc::HealthCheck.path());
    let answer = relay.call(path, headers, EMPTY_MESSAGE.into(), Class::Read, patience);
    let response = answer.await?;
    let domains = response.headers().get(KEYSPACE_DOMAINS);
    let domains = domains.and_then(|it| it.to_str().ok());
    Ok(domains.unwrap_or_default().to_owned())
}

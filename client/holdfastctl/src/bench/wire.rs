//! The benchmark's connection to one endpoint. It adds reconnecting and a timeout to `holdfast-wire`.
//!
//! Responses are not decoded. A call succeeds if its status is OK and it returns a message.

use std::{sync::Arc, time::Duration};

use holdfast_client::{
    KEYSPACE,
    proto::{
        framing::{PREFIX_BYTES, framed},
        metadata::{TIMEOUT, TOKEN},
    },
};
use holdfast_tls::Dialer;
use holdfast_wire::{Connection, Error};
use http::{HeaderValue, Uri};
use prost::Message;
use tokio::{sync::Mutex, time::timeout};
use tonic::{Code, Status};

use crate::{args::Global, exit::Failure};

const DEFAULT_PORT: u16 = 2379;

/// A connection to one endpoint. It is opened on first use, and again after it breaks.
pub(super) struct Wire {
    address: String,
    dialer: Dialer,
    headers: [(&'static str, Option<HeaderValue>); 3],
    /// The limit for each call, including the time to connect.
    timeout: Duration,
    connection: Mutex<Option<Arc<Connection>>>,
}

impl Wire {
    pub(super) fn new(global: &Global, url: &str, keyspace: Option<&str>) -> Result<Self, Failure> {
        let keyspace = keyspace.map(|name| {
            let invalid = format!("keyspace name {name:?} must be visible ASCII");
            HeaderValue::from_str(name).map_err(|_| Failure::usage(invalid))
        });
        let millis = global.timeout.as_millis().clamp(1, 99_999_999);
        let limit = HeaderValue::try_from(format!("{millis}m")).expect("digits and a letter");
        Ok(Wire {
            headers: [
                (TIMEOUT, Some(limit)),
                (KEYSPACE, keyspace.transpose()?),
                (TOKEN, global.token.clone()),
            ],
            dialer: global.dialer()?,
            address: address(url)
                .map_err(|why| Failure::usage(format!("endpoint {url:?}: {why}")))?,
            timeout: global.timeout,
            connection: Mutex::default(),
        })
    }

    /// Makes a unary call and checks the response.
    pub(super) async fn call(&self, method: &str, message: &impl Message) -> Result<(), Status> {
        let frame =
            framed(message).ok_or_else(|| Status::invalid_argument("a message of 4 GiB"))?;
        let mut received = 0;
        let exchange = async {
            let connection = self.connected().await?;
            let started = connection.stream(method).await;
            if started.is_err() {
                // The next call reconnects, unless another call has already done so.
                let mut current = self.connection.lock().await;
                current.take_if(|current| Arc::ptr_eq(current, &connection));
            }
            let (mut requests, mut responses) = started?;
            requests.send_frame(frame, true)?;
            responses.drain(|chunk| received += chunk.len()).await
        };
        let outcome = timeout(self.timeout, exchange).await;
        match outcome.map_err(|_| Status::deadline_exceeded("no answer in time"))? {
            Ok(status) if status.code() != Code::Ok => Err(status),
            Ok(_) if received >= PREFIX_BYTES => Ok(()),
            Ok(_) => Err(Status::internal("the response has no message")),
            Err(error @ (Error::Connect(_) | Error::Broken(_))) => {
                Err(Status::unavailable(error.to_string()))
            }
            Err(error) => Err(Status::unknown(error.to_string())),
        }
    }

    /// Returns the connection. While one call connects, the others wait.
    async fn connected(&self) -> Result<Arc<Connection>, Error> {
        let mut current = self.connection.lock().await;
        if let Some(connection) = &*current {
            return Ok(connection.clone());
        }
        let mut connection = Connection::open(&self.address, &self.dialer).await?;
        for (name, value) in &self.headers {
            if let Some(value) = value {
                connection = connection.with_header(name, value)?;
            }
        }
        Ok(current.insert(Arc::new(connection)).clone())
    }
}

/// Returns the `host:port` of an endpoint. Its scheme and its port are optional.
fn address(endpoint: &str) -> Result<String, String> {
    let scheme = if endpoint.contains("://") {
        ""
    } else {
        "http://"
    };
    let uri = format!("{scheme}{endpoint}").parse::<Uri>();
    let uri = uri.map_err(|error| error.to_string())?;
    if !matches!(uri.scheme_str(), Some("http" | "https")) {
        return Err("it must begin with http:// or https://".to_owned());
    }
    let authority = uri.authority().ok_or("it names no host")?;
    Ok(match authority.port() {
        Some(_) => authority.to_string(),
        None => format!("{authority}:{DEFAULT_PORT}"),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endpoint_without_a_port_gets_the_default_port() {
        assert_eq!(address("http://db1").unwrap(), "db1:2379");
        assert_eq!(address("http://db1:80").unwrap(), "db1:80");
    }
}

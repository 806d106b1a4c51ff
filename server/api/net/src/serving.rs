//! Binds a port, runs its server as a task, and stops it.

use std::{net::SocketAddr, time::Duration};

use tokio::{net::TcpListener, sync::watch, task::JoinHandle};

/// Why a server does not serve.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The address cannot be had.
    #[error("{field} {address}: {source}")]
    Bind {
        /// Field of the configuration that names it.
        field: &'static str,
        /// The address.
        address: SocketAddr,
        /// What the system said.
        source: std::io::Error,
    },
    /// The description of the services does not load.
    #[error("server reflection: {0}")]
    Reflection(#[from] tonic_reflection::server::Error),
}

/// A server that runs until it is told to stop.
pub struct Serving {
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
}

impl Serving {
    /// Takes no new requests, and waits for those under way, up to `patience`.
    pub async fn stop(mut self, patience: Duration) {
        self.stop.send_replace(true);
        if tokio::time::timeout(patience, &mut self.task)
            .await
            .is_err()
        {
            self.task.abort();
        }
    }
}

/// Listens on `address`, which the setting `field` gave.
pub async fn bind(field: &'static str, address: SocketAddr) -> Result<TcpListener, ServeError> {
    TcpListener::bind(address)
        .await
        .map_err(|source| ServeError::Bind {
            field,
            address,
            source,
        })
}

/// Runs the server that `start` returns. `start` gets the future that tells it to stop.
pub fn run(
    name: &'static str,
    start: impl FnOnce(
        std::pin::Pin<Box<dyn Future<Output = ()> + Send>>,
    ) -> std::pin::Pin<
        Box<dyn Future<Output = Result<(), tonic::transport::Error>> + Send>,
    >,
) -> Serving {
    let (stop, mut stopping) = watch::channel(false);
    let serving = start(Box::pin(async move {
        // A sender that is gone means that nobody waits for the server any more.
        let _ = stopping.wait_for(|stop| *stop).await;
    }));
    let task = tokio::spawn(async move {
        if let Err(e) = serving.await {
            tracing::error!(server = name, error = %e, "a server ended");
        }
    });
    Serving { stop, task }
}

//! Runs the server of a port as a task, and stops it.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use tokio::{sync::watch, task::JoinHandle};

/// Why a server could not start.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    /// The listening address cannot be bound.
    #[error("{field} {address}: {source}")]
    Bind {
        /// The name of the setting that gave the address.
        field: &'static str,
        /// The IP address and port that could not be bound.
        address: SocketAddr,
        /// The error from the operating system.
        source: std::io::Error,
    },
    /// A Unix socket cannot be created.
    #[error("node.client_addr unix://{}: {source}", path.display())]
    Socket {
        /// The path of the socket.
        path: PathBuf,
        /// The error from the operating system.
        source: std::io::Error,
    },
    /// The service descriptors for gRPC reflection cannot be loaded.
    #[error("server reflection: {0}")]
    Reflection(#[from] tonic_reflection::server::Error),
}

/// A handle to a running server.
pub struct Serving {
    stop: watch::Sender<bool>,
    task: JoinHandle<()>,
}

impl Serving {
    /// Stops accepting requests, and waits up to `timeout` for those in progress.
    pub async fn stop(mut self, timeout: Duration) {
        self.stop.send_replace(true);
        if tokio::time::timeout(timeout, &mut self.task).await.is_err() {
            self.task.abort();
        }
    }
}

/// Runs the server that `start` returns. `start` gets a future that completes when the server must stop.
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
        // A dropped sender means that the `Serving` handle was dropped, which also stops the server.
        let _ = stopping.wait_for(|stop| *stop).await;
    }));
    let task = tokio::spawn(async move {
        if let Err(e) = serving.await {
            tracing::error!(server = name, error = %e, "a server ended");
        }
    });
    Serving { stop, task }
}

//! Spawns tokio tasks with less generated code.

use futures_util::FutureExt;
use tokio::task::JoinHandle;

/// Like `tokio::spawn`, but boxes the future. Otherwise tokio's task code is compiled again for each caller.
pub fn spawn<T: Send + 'static>(future: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(future.boxed())
}

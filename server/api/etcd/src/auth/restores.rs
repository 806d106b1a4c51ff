//! Completes the restores that wait for authentication.

use std::time::Instant;

use holdfast_keyspace::{ChangeError, Registry};
use holdfast_restore::operation::end_with_authentication;

/// Ends each restore whose last step was to switch authentication on. Its program may have no user to do that with.
pub(super) async fn note_authentication(registry: &Registry, deadline: Instant) {
    let ended = async {
        loop {
            let mut log = registry.read_restores(deadline).await?;
            if !end_with_authentication(&mut log) || registry.write_restores(&log, deadline).await?
            {
                return Ok::<_, ChangeError>(());
            }
        }
    };
    if let Err(error) = ended.await {
        tracing::warn!(%error, "a restore may stay recorded as unfinished; if so, repeat it as root");
    }
}

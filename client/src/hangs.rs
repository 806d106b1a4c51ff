//! Whether an endpoint hangs: its process is stopped, or its machine is gone without a word.
//!
//! A request that takes long proves nothing, since the cluster may be electing. So an endpoint that has
//! answered nothing for a while, although requests wait for it, is asked something that every node answers
//! by itself at once. If neither that nor anything else is answered in as long again, it is left: requests
//! that wait there are tried elsewhere where that is safe, and others avoid it until a probe is answered.
//! An endpoint that is far away has more time for the question: twice the round trip.
//!
//! ```text
//!   request ──▶ nothing heard for `hang_after` ──▶ question ──▶ nothing heard for as long ──▶ breaker opens,
//!                                                                                all that wait are told
//! ```

use std::{
    pin::pin,
    sync::{Arc, Weak},
};

use tokio::time::{sleep, timeout};

use crate::{
    cluster::Cluster,
    discovery::{QUESTION_TIMEOUT, discover},
    endpoint::Endpoint,
    error::ErrorKind,
    verdict::judge,
};

impl Cluster {
    /// Waits, on behalf of a request that `endpoint` has got, until that is found to hang.
    pub(crate) async fn hangs(self: &Arc<Self>, endpoint: &Arc<Endpoint>) {
        let mut found = pin!(endpoint.hung.notified());
        let after = self.hang_after();
        loop {
            tokio::select! {
                () = &mut found => return,
                () = sleep(after) => {}
            }
            if !endpoint.was_heard_within(after) && endpoint.begins_examination() {
                tokio::spawn(examine(Arc::downgrade(self), endpoint.clone()));
            }
        }
    }
}

async fn examine(cluster: Weak<Cluster>, endpoint: Arc<Endpoint>) {
    let asked = cluster.upgrade().map(|cluster| {
        let round_trip = endpoint.distance.lock().bound().unwrap_or_default();
        let patience = cluster.hang_after().max(2 * round_trip);
        // Who runs out of time by itself would look like a broken connection.
        let time = patience + QUESTION_TIMEOUT;
        let question = discover(
            // A refusal shows as well that the endpoint lives.
            endpoint.channel().without_login(),
            endpoint.is_secure(),
            cluster.kind(),
            time,
        );
        (patience, question)
    });
    let Some((patience, question)) = asked else {
        return;
    };
    let answer = timeout(patience, question).await;
    endpoint.ends_examination();
    match answer {
        Ok(Ok(_)) => endpoint.heard(),
        Ok(Err(status)) if matches!(judge(&status).kind, ErrorKind::Denied(_)) => endpoint.heard(),
        // The connection is broken, which the requests on it find out too.
        Ok(Err(_)) => {}
        Err(_) => {
            if let Some(cluster) = cluster.upgrade()
                && !endpoint.was_heard_within(patience)
            {
                tracing::debug!(url = %endpoint.url, "endpoint hangs");
                cluster.leave(&endpoint);
                endpoint.hung.notify_waiters();
            }
        }
    }
}

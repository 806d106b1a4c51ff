//! Answers scrapes of `/metrics`. One scrape runs at a time, on a thread that may block.

use std::sync::Arc;

use prometheus::TextEncoder;

use super::state;
use crate::context::ServiceContext;

pub(crate) struct Exporter {
    context: Arc<ServiceContext>,
    /// Only one scrape runs at a time, so that concurrent scrapes use a single blocking thread.
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl Exporter {
    pub(crate) fn new(context: Arc<ServiceContext>) -> Self {
        Self {
            context,
            turn: Arc::default(),
        }
    }

    pub(crate) async fn scrape(&self) -> Result<String, String> {
        let turn = self.turn.clone().lock_owned().await;
        let context = self.context.clone();
        // Collecting blocks, because store sizes and process statistics are read from files.
        let text = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            let mut families = context.metrics.registry.gather();
            families.extend(state::collect(&context));
            TextEncoder::new().encode_to_string(&families)
        });
        let text = text.await.map_err(|error| error.to_string())?;
        text.map_err(|error| error.to_string())
    }
}

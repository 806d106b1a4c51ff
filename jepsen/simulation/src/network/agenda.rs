//! The future events of the network. One task runs them all, which costs much less than a task and a timer for each packet.

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use parking_lot::Mutex;
use tokio::{sync::Notify, time::timeout_at};

pub type Event = Box<dyn FnOnce() + Send>;

#[derive(Default)]
pub struct Agenda {
    /// Events of the same time run in the order in which they were added.
    events: Mutex<BTreeMap<Instant, Vec<Event>>>,
    has_earlier_event: Notify,
}

impl Agenda {
    pub fn start() -> Arc<Self> {
        let agenda = Arc::new(Self::default());
        holdfast_host::task::spawn(agenda.clone().run());
        agenda
    }

    pub fn add(&self, at: Instant, event: impl FnOnce() + Send + 'static) {
        let mut events = self.events.lock();
        if events.first_key_value().is_none_or(|(next, _)| at < *next) {
            self.has_earlier_event.notify_one();
        }
        events.entry(at).or_default().push(Box::new(event));
    }

    async fn run(self: Arc<Self>) {
        loop {
            while let Some(events) = self.take_due() {
                events.into_iter().for_each(|event| event());
            }
            let next = self.events.lock().keys().next().copied();
            let changed = self.has_earlier_event.notified();
            match next {
                Some(next) => drop(timeout_at(next.into(), changed).await),
                None => changed.await,
            }
        }
    }

    fn take_due(&self) -> Option<Vec<Event>> {
        let mut events = self.events.lock();
        let first = events.first_entry()?;
        (*first.key() <= Instant::now()).then(|| first.remove())
    }
}

//! Records at which of a node's addresses clients connect, so that a rolling restart notices when one of them is gone.

use std::{collections::BTreeMap, sync::Arc, time::Instant};

use parking_lot::Mutex;

use crate::limits;

/// The local addresses that have an open connection, or had a new one within [`limits::ADDRESS_USED_FOR`].
#[derive(Default)]
pub struct UsedAddresses(Mutex<BTreeMap<String, Usage>>);

struct Usage {
    /// Each open connection holds a clone.
    open: Arc<()>,
    connected_at: Instant,
}

/// Keeps an address in use until it is dropped.
pub struct InUse {
    _open: Arc<()>,
}

impl Usage {
    fn is_current(&self, now: Instant) -> bool {
        let age = now.saturating_duration_since(self.connected_at);
        Arc::strong_count(&self.open) > 1 || age < limits::ADDRESS_USED_FOR
    }
}

impl UsedAddresses {
    /// Records a new connection. The connection must keep the result.
    pub fn enter(&self, address: String, now: Instant) -> Option<InUse> {
        let mut all = self.0.lock();
        if !all.contains_key(&address) {
            all.retain(|_, usage| usage.is_current(now));
            if all.len() >= limits::USED_ADDRESSES_MAX {
                return None;
            }
        }
        let usage = all.entry(address).or_insert_with(|| Usage {
            open: Arc::default(),
            connected_at: now,
        });
        usage.connected_at = now;
        Some(InUse {
            _open: usage.open.clone(),
        })
    }

    /// Returns the addresses that are in use.
    pub fn list(&self, now: Instant) -> Vec<String> {
        let all = self.0.lock();
        let used = all.iter().filter(|(_, usage)| usage.is_current(now));
        used.map(|(address, _)| address.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_used_while_a_connection_is_open_or_recent() {
        let (used, now) = (UsedAddresses::default(), Instant::now());
        let open = used.enter("a:1".into(), now);
        drop(used.enter("b:1".into(), now));
        assert_eq!(used.list(now), ["a:1", "b:1"]);
        let later = now + limits::ADDRESS_USED_FOR;
        assert_eq!(used.list(later), ["a:1"]);
        drop(open);
        assert!(used.list(later).is_empty());
    }
}

//! Remembers which calls have failed on this node, so that a call spends a budget once, however often it is repeated.

use std::collections::{HashSet, VecDeque};

use crate::limits;

/// The ids of the latest failed calls. Both fields hold the same ids.
#[derive(Default)]
pub(super) struct FailedCalls {
    ids: HashSet<u64>,
    oldest_first: VecDeque<u64>,
}

impl FailedCalls {
    /// Records a failed attempt. Returns whether it is the first of its call.
    pub fn insert(&mut self, call_id: u64) -> bool {
        if !self.ids.insert(call_id) {
            return false;
        }
        self.oldest_first.push_back(call_id);
        if self.oldest_first.len() > limits::FAILED_CALLS_MAX
            && let Some(oldest) = self.oldest_first.pop_front()
        {
            self.ids.remove(&oldest);
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_oldest_call_is_forgotten_at_the_bound() {
        let mut calls = FailedCalls::default();
        for call_id in 0..=limits::FAILED_CALLS_MAX as u64 {
            assert!(calls.insert(call_id));
        }
        assert!(!calls.insert(1));
        assert!(calls.insert(0));
    }
}

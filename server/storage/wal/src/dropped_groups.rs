//! The ids of dropped groups, which the log keeps for its whole life.
//!
//! An id must never be reused. Peers may still hold acknowledgements from the dropped group, and would apply them to a
//! new group with the same id.
//!
//! Ids are assigned in ascending order, so dropped ids are mostly adjacent and a few ranges hold them all. The number
//! of ranges is at most one more than the number of ids between them that are not dropped.

use std::collections::BTreeMap;

/// A set of group ids, stored as ranges that neither touch nor overlap.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DroppedGroups {
    /// Maps the first group id of each range to its last id (inclusive).
    ranges: BTreeMap<u64, u64>,
}

impl DroppedGroups {
    /// Returns true if the group was dropped.
    pub fn contains(&self, group: u64) -> bool {
        let range = self.ranges.range(..=group).next_back();
        range.is_some_and(|(_, &last)| group <= last)
    }

    /// Returns true if no group was ever dropped.
    pub fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Returns the largest id of a dropped group.
    pub fn last(&self) -> Option<u64> {
        self.ranges.last_key_value().map(|(_, &last)| last)
    }

    /// Returns the first and last id of each range, in ascending order.
    pub fn ranges(&self) -> impl ExactSizeIterator<Item = (u64, u64)> {
        self.ranges.iter().map(|(&first, &last)| (first, last))
    }

    /// Adds one group id to the set.
    pub fn insert(&mut self, group: u64) {
        self.insert_range(group, group);
    }

    /// Adds the group ids `first..=last` to the set.
    pub fn insert_range(&mut self, mut first: u64, mut last: u64) {
        assert!(
            first <= last,
            "the range of groups {first}..={last} is empty"
        );
        // Merge the new range with every range that overlaps it or is adjacent to it.
        let reach = last.saturating_add(1);
        while let Some((&start, &end)) = self.ranges.range(..=reach).next_back()
            && end.saturating_add(1) >= first
        {
            self.ranges.remove(&start);
            (first, last) = (first.min(start), last.max(end));
        }
        self.ranges.insert(first, last);
    }
}

impl FromIterator<(u64, u64)> for DroppedGroups {
    fn from_iter<T: IntoIterator<Item = (u64, u64)>>(ranges: T) -> Self {
        let mut groups = DroppedGroups::default();
        for (first, last) in ranges {
            groups.insert_range(first, last);
        }
        groups
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn dropped_groups_behave_like_a_set(
            added in proptest::collection::vec((0_u64..40, 0_u64..6), 0..30)
        ) {
            let mut groups = DroppedGroups::default();
            let mut naive = BTreeSet::new();
            for (first, more) in added {
                groups.insert_range(first, first + more);
                naive.extend(first..=first + more);
            }
            for group in 0..50 {
                prop_assert_eq!(groups.contains(group), naive.contains(&group));
            }
            prop_assert_eq!(groups.last(), naive.last().copied());
            prop_assert_eq!(groups.is_empty(), naive.is_empty());
            let ranges: Vec<_> = groups.ranges().collect();
            let apart = ranges.windows(2).all(|two| two[0].1 + 1 < two[1].0);
            prop_assert!(apart, "{:?}", ranges);
            prop_assert_eq!(ranges.into_iter().collect::<DroppedGroups>(), groups);
        }
    }

    #[test]
    fn the_smallest_and_largest_ids_can_be_dropped() {
        let mut groups = DroppedGroups::default();
        groups.insert(u64::MAX);
        groups.insert(u64::MAX - 1);
        groups.insert(1);
        assert_eq!(
            groups.ranges().collect::<Vec<_>>(),
            [(1, 1), (u64::MAX - 1, u64::MAX)]
        );
        assert!(groups.contains(u64::MAX) && !groups.contains(u64::MAX - 2));
    }
}

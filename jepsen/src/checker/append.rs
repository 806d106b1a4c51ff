//! Checks list-append transactions: a serial order must exist that explains all their reads.
//!
//! Elements are unique within their list. So a read of a list shows the order of its appends, and which appends came
//! before and after the read (Kingsbury and Alvaro, *Elle*, VLDB 2020). This gives a graph whose nodes are
//! transactions:
//!
//! ```text
//!   ww   T1 appended an element, T2 appended the next one
//!   wr   T1 appended the last element that T2 read
//!   rw   T1 read the list before T2 appended the next element
//!   process, realtime   T1 completed before T2 began
//! ```
//!
//! In a serial execution every edge points forward, so a cycle proves that no serial execution exists. Cycles are named
//! by Adya's classes: `G0` (ww only), `G1c` (ww and wr), `G-single` (one rw), `G2` (several rw). The suffix `-process`
//! or `-realtime` means that the cycle needs such an edge. Small sets of edge kinds are searched first, so that a cycle
//! gets the strongest name.
//!
//! These anomalies are found without the graph:
//!
//! | name | what was seen |
//! | --- | --- |
//! | `internal` | a transaction disagrees with its own earlier steps |
//! | `duplicate-elements` | an element twice in one list |
//! | `incompatible-order` | two reads of one list, neither of which is a prefix of the other |
//! | `G1a` | an element of a transaction that definitely failed |
//! | `G1b` | a list as it was in the middle of a transaction |
//! | `phantom-element` | an element that no transaction appended |
//! | `lost-update` | two transactions that changed the same version of a list |
//! | `lost-append` | an acknowledged append that the final reads do not show |
//!
//! A transaction with an unknown outcome counts as committed if one of its elements was read. Otherwise it is ignored.
//! The time is linear in the size of the history, except for sorting and for the search in a component that has a
//! cycle.

mod cycle;
mod explain;
mod graph;
mod observe;
mod orders;

use crate::{
    checker::{ANOMALIES_MAX, Finding},
    history::{History, Op},
};

const NAME: &str = "append";

/// Checks all list-append transactions of a history.
///
/// Returns *unknown* if no transaction was acknowledged, or if this workload cannot have produced the history: an
/// element is appended twice, or a reply does not match its transaction.
pub fn check(history: &History) -> Finding {
    let operations = match history.operations() {
        Ok(operations) => operations,
        Err(malformed) => return Finding::unknown(NAME, 0, format!("not a history: {malformed}")),
    };
    let attempts = operations
        .iter()
        .filter(|operation| matches!(operation.op, Op::Txn { .. }))
        .count() as u64;
    let observed = match observe::Observed::new(&operations) {
        Ok(observed) => observed,
        Err(unfit) => return Finding::unknown(NAME, attempts, unfit),
    };
    let acknowledged = observed.txns.iter().filter(|txn| txn.is_ok()).count();
    if acknowledged == 0 {
        return Finding::unknown(NAME, attempts, "nothing to judge: no transaction succeeded");
    }

    let mut anomalies = observed.anomalies();
    let orders = orders::Orders::new(&observed);
    anomalies.extend_from_slice(orders.anomalies());
    let graph = graph::Graph::new(&observed, &orders);
    let cycles = cycle::search(&graph, ANOMALIES_MAX);
    anomalies.extend(
        cycles
            .iter()
            .map(|cycle| explain::anomaly(cycle, &observed, &orders)),
    );

    let recovered = observed
        .txns
        .iter()
        .filter(|txn| txn.committed && !txn.is_ok())
        .count();
    let summary = format!(
        "{attempts} transactions on {} lists: {acknowledged} acknowledged, {recovered} of unknown \
         outcome seen; {} edges between them{}",
        orders.lists.len(),
        graph.len(),
        if cycles.len() == ANOMALIES_MAX {
            "; the search stopped after ten cycles"
        } else {
            ""
        }
    );
    Finding::new(NAME, attempts, summary, anomalies)
}

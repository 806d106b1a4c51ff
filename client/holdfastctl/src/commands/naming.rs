//! Formats keyspaces for output: lists of names, owners and replica lag.

use holdfast_client::proto::v1::{MemberRole, ReplicaLag};
use serde_json::{Value, json};

/// The number of names that are printed from a long list.
const NAMED: usize = 3;

/// Formats a keyspace name with its owner, for warnings.
pub fn with_owner(name: &str, owner: &str) -> String {
    match owner {
        "" => name.to_owned(),
        owner => format!("{name} ({owner})"),
    }
}

/// Adds the role of an arbiter or a reader to the state of a node: "active (reader)".
pub fn with_role(state: &str, role: MemberRole) -> String {
    match role {
        MemberRole::Full => state.to_owned(),
        role => format!("{state} ({})", role.name()),
    }
}

/// Joins names, and shortens a long list: "orders, users, carts and 97 more".
pub fn some_of(names: &[String]) -> String {
    // Printing one more name is no longer than printing "and 1 more".
    if names.len() <= NAMED + 1 {
        return names.join(", ");
    }
    let more = names.len() - NAMED;
    format!("{} and {more} more", names[..NAMED].join(", "))
}

/// Returns the lag of each replica as JSON.
pub fn lags(lags: &[ReplicaLag]) -> Value {
    let lags = lags
        .iter()
        .map(|lag| json!({ "node_id": lag.node_id, "entries": lag.entries }));
    lags.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_list_is_counted_and_a_short_one_written_out() {
        let names: Vec<String> = (1..=100).map(|n| format!("k{n}")).collect();
        assert_eq!(some_of(&names), "k1, k2, k3 and 97 more");
        assert_eq!(some_of(&names[..4]), "k1, k2, k3, k4");
        assert_eq!(some_of(&[]), "");
    }

    #[test]
    fn the_owner_follows_the_name() {
        assert_eq!(with_owner("orders", "shop@a.b"), "orders (shop@a.b)");
        assert_eq!(with_owner("orders", ""), "orders");
    }
}

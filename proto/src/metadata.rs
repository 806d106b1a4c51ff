//! Keys of the gRPC metadata that Holdfast gives a meaning to, each written once: here.
//!
//! `docs/client-protocol.md` describes them for those who write a client of their own.
//!
//! ```text
//!   client ──▶ node   KEYSPACE  CLIENT_ID  REQUEST_SEQ  RETRY  HAS_LEADER  TIMEOUT  MAX_STALENESS  TOKEN  TRACEPARENT
//!   client ◀── node   OUTCOME  STALENESS_MS
//!   node   ──▶ node   CLUSTER_ID  NODE_ID  INCARNATION  PROCESS_ID  TO_NODE  CALLER  CALLER_ADDRESS
//! ```

/// Name of the keyspace that a request is for; without it `default`.
pub const KEYSPACE: &str = "holdfast-keyspace";
/// Id of the client that sends a write, for the retry table.
pub const CLIENT_ID: &str = "holdfast-client-id";
/// Number of the write under its client id, a decimal number counted from 1.
pub const REQUEST_SEQ: &str = "holdfast-request-seq";
/// With the value `1`: an earlier sending of this write may have taken effect.
pub const RETRY: &str = "holdfast-retry";
/// With the value `true`: refuse at once when the node sees no leader. etcd's own key.
pub const HAS_LEADER: &str = "hasleader";
/// The token that `Authenticate` has returned. etcd's own key.
pub const TOKEN: &str = "token";
/// The client's deadline (gRPC over HTTP/2, "Timeout").
pub const TIMEOUT: &str = "grpc-timeout";
/// The trace that a request belongs to (W3C Trace Context).
pub const TRACEPARENT: &str = "traceparent";

/// How old the answer to a serializable read may be, as [`staleness::parse`] reads it.
pub const MAX_STALENESS: &str = "holdfast-max-staleness";
/// How old the answer to a serializable read may be at most, in milliseconds, if the node knows.
pub const STALENESS_MS: &str = "holdfast-staleness-ms";

/// Values of [`MAX_STALENESS`].
pub mod staleness {
    use std::time::Duration;

    /// What a bound must look like, for whoever is refused.
    pub const RULE: &str =
        "must be a whole number of at most nine digits and ms, s, m or h, such as 500ms";

    /// Reads a bound. `0ms` asks for all that was acknowledged before the read.
    pub fn parse(text: &str) -> Option<Duration> {
        let unit_at = text.find(|c: char| !c.is_ascii_digit())?;
        let (digits, unit) = text.split_at(unit_at);
        if digits.is_empty() || digits.len() > 9 {
            return None;
        }
        let number: u64 = digits.parse().ok()?;
        Some(match unit {
            "ms" => Duration::from_millis(number),
            "s" => Duration::from_secs(number),
            "m" => Duration::from_secs(number * 60),
            "h" => Duration::from_secs(number * 3_600),
            _ => return None,
        })
    }

    /// Writes a bound that is not longer than `max`.
    pub fn write(max: Duration) -> String {
        const DIGITS_MAX: u128 = 999_999_999;
        match max.as_millis() {
            ms @ 0..=DIGITS_MAX => format!("{ms}ms"),
            _ => format!("{}s", u128::from(max.as_secs()).min(DIGITS_MAX)),
        }
    }

    #[cfg(test)]
    mod tests {
        use super::*;

        #[test]
        fn a_bound_has_a_unit() {
            assert_eq!(parse("500ms"), Some(Duration::from_millis(500)));
            assert_eq!(parse("0ms"), Some(Duration::ZERO));
            assert_eq!(parse("2s"), Some(Duration::from_secs(2)));
            assert_eq!(parse("1m"), Some(Duration::from_secs(60)));
            assert_eq!(
                parse("999999999h"),
                Some(Duration::from_secs(999_999_999 * 3_600))
            );
            for wrong in [
                "",
                "500",
                "ms",
                "1.5s",
                "-1s",
                "+1s",
                " 1s",
                "1 s",
                "1S",
                "1d",
                "1000000000ms",
                "é",
            ] {
                assert_eq!(parse(wrong), None, "{wrong:?}");
            }
        }

        #[test]
        fn a_bound_that_is_written_is_read_again_and_never_longer() {
            for max in [
                Duration::ZERO,
                Duration::from_micros(1_900),
                Duration::from_secs(90),
                Duration::from_millis(1_000_000_999),
                Duration::MAX,
            ] {
                let read = parse(&write(max)).expect("a bound");
                assert!(
                    read <= max && (max - read < Duration::from_secs(1) || max == Duration::MAX)
                );
            }
        }
    }
}

/// What a refusal says of the request's effect, in a form that nothing between node and client
/// makes up: one of the values in [`outcome`]. Without it a refusal vouches for nothing.
pub const OUTCOME: &str = "holdfast-outcome";

/// Values of [`OUTCOME`].
pub mod outcome {
    /// The state machine refused the request. This is the answer of every sending of the request
    /// under its retry id, so none of them took effect.
    pub const REFUSED: &str = "refused";
    /// This sending was not appended to the log: it took no effect. It says nothing of others.
    pub const NOT_APPENDED: &str = "not-appended";
    /// The client id is not known: this sending took no effect, and what became of earlier ones is
    /// forgotten. The client registers, and may send under its new id what it sent once only.
    pub const CLIENT_UNKNOWN: &str = "client-unknown";
}

/// Cluster of the sender of a message between nodes.
pub const CLUSTER_ID: &str = "holdfast-cluster-id";
/// Node that sends it.
pub const NODE_ID: &str = "holdfast-node-id";
/// Incarnation of the sender's data directory.
pub const INCARNATION: &str = "holdfast-incarnation";
/// Random id of the sending process. It tells a node from a copy of it.
pub const PROCESS_ID: &str = "holdfast-process-id";
/// Node that it is meant for.
pub const TO_NODE: &str = "holdfast-to-node";
/// Beside a forwarded request: who sent it, signed with the secret of the cluster.
pub const CALLER: &str = "holdfast-caller";
/// Beside a forwarded request: the address of its client, for the audit log.
pub const CALLER_ADDRESS: &str = "holdfast-caller-address";

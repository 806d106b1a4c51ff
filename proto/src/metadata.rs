//! The gRPC metadata keys that Holdfast uses. Each is defined only here.
//!
//! `docs/client-protocol.md` describes them for authors of clients.
//!
//! ```text
//!   client ──▶ node   KEYSPACE  CLIENT_ID  REQUEST_SEQ  RETRY  HAS_LEADER  TIMEOUT  MAX_STALENESS  TOKEN  TRACEPARENT
//!                     SNAPSHOT_FORMAT  COUNTED
//!   client ◀── node   OUTCOME  REASON  STALENESS_MS  KEYSPACE_DOMAINS
//!   node   ──▶ node   CLUSTER_ID  NODE_ID  INCARNATION  PROCESS_ID  TO_NODE  CALLER  CALLER_ADDRESS
//! ```

/// The name of the request's keyspace. If it is missing, the keyspace is `default`.
pub const KEYSPACE: &str = "holdfast-keyspace";
/// Id of the client that sends a write, for the retry table.
pub const CLIENT_ID: &str = "holdfast-client-id";
/// Number of the write under its client id, a decimal number counted from 1.
pub const REQUEST_SEQ: &str = "holdfast-request-seq";
/// With the value `1`: an earlier attempt of this write may have taken effect.
pub const RETRY: &str = "holdfast-retry";
/// With the value `1`: a node has received another attempt of this call. So a failure of this attempt does not count
/// against the error budget.
pub const COUNTED: &str = "holdfast-counted";
/// With the value `true`: refuse at once when the node sees no leader. etcd uses the same metadata key.
pub const HAS_LEADER: &str = "hasleader";
/// The token that `Authenticate` has returned. etcd uses the same metadata key.
pub const TOKEN: &str = "token";
/// The start of the `user-agent` of a drill's probes. Error budgets and incidents do not count their requests.
pub const DRILL_AGENT: &str = "holdfast-drill";
/// The client's deadline (gRPC over HTTP/2, "Timeout").
pub const TIMEOUT: &str = "grpc-timeout";
/// The trace that a request belongs to (W3C Trace Context).
pub const TRACEPARENT: &str = "traceparent";

/// The maximum staleness that a serializable read accepts, in the format of [`staleness::parse`].
pub const MAX_STALENESS: &str = "holdfast-max-staleness";
/// With the value `holdfast` or [`WITH_LAST_DELETES`]: the snapshot must have Holdfast's format, whichever format etcd's
/// clients get. With this key and without [`MAX_STALENESS`], the client accepts a snapshot that no quorum has confirmed.
pub const SNAPSHOT_FORMAT: &str = "holdfast-snapshot-format";
/// A value of [`SNAPSHOT_FORMAT`]: the deletes of the last revision follow the keys, because etcd's format needs them.
pub const WITH_LAST_DELETES: &str = "holdfast-with-last-deletes";
/// In the response to a serializable read: an upper bound on its staleness in milliseconds, if the node knows one.
pub const STALENESS_MS: &str = "holdfast-staleness-ms";

/// In the response to a health check: the domains whose subdomains select a keyspace, separated by commas.
pub const KEYSPACE_DOMAINS: &str = "holdfast-keyspace-domains";

/// Returns the keyspace that a host name selects: its first label, if the rest is one of `domains`.
pub fn keyspace_of_host<'a>(host: &'a str, domains: &[impl AsRef<str>]) -> Option<&'a str> {
    // A host name may end with a dot (RFC 1034, 3.1).
    let (label, domain) = host.trim_end_matches('.').split_once('.')?;
    let mut known = domains.iter().map(|it| it.as_ref().trim_end_matches('.'));
    known
        .any(|it| it.eq_ignore_ascii_case(domain))
        .then_some(label)
}

/// The format of the values of [`MAX_STALENESS`].
pub mod staleness {
    use std::time::Duration;

    /// Describes the format of a staleness limit, for error messages.
    pub const RULE: &str =
        "must be a whole number of at most nine digits and ms, s, m or h, such as 500ms";

    /// Parses a staleness limit. `0ms` requires every write that was acknowledged before the read.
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

    /// Formats a staleness limit. It rounds down, so the result never exceeds `max`.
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

/// In an error response whose message is etcd's text: the cause of the error and how to fix it, in UTF-8.
pub const REASON: &str = "holdfast-reason-bin";

/// In an error response: whether the request took effect, as one of the values in [`outcome`]. A proxy can produce any
/// status code, but not this key. So an error without it leaves the outcome unknown.
pub const OUTCOME: &str = "holdfast-outcome";

/// Values of [`OUTCOME`].
pub mod outcome {
    /// The state machine refused the request. Every attempt with this retry id gets the same answer, so none took
    /// effect.
    pub const REFUSED: &str = "refused";
    /// This attempt was not appended to the log, so it took no effect. Other attempts may have taken effect.
    pub const NOT_APPENDED: &str = "not-appended";
    /// The client id is unknown. This attempt took no effect, but the outcome of earlier attempts is lost. The client
    /// must register again. It may resend the request under the new id only if this was the first attempt.
    pub const CLIENT_UNKNOWN: &str = "client-unknown";
}

/// In a call between nodes: the id of the sender's cluster.
pub const CLUSTER_ID: &str = "holdfast-cluster-id";
/// In a call between nodes: the member id of the sender.
pub const NODE_ID: &str = "holdfast-node-id";
/// Incarnation of the sender's data directory.
pub const INCARNATION: &str = "holdfast-incarnation";
/// The random id of the sending process. It distinguishes a node from a copy of that node.
pub const PROCESS_ID: &str = "holdfast-process-id";
/// In a call between nodes: the member id of the intended receiver.
pub const TO_NODE: &str = "holdfast-to-node";
/// In a forwarded request: the identity of the client, signed with the cluster's secret.
pub const CALLER: &str = "holdfast-caller";
/// In a forwarded request: the address of the client, for the audit log.
pub const CALLER_ADDRESS: &str = "holdfast-caller-address";

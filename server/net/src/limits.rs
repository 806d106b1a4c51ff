//! Bounds of connections and certificates. Each comment says what happens at the bound.

use std::time::Duration;

/// Longest time in which a connection must finish its handshake. At the bound: closed.
pub const CONNECTION_SETTLES_MAX: Duration = Duration::from_secs(10);
/// Connections that were told to go and are not closed yet. At the bound the new one is closed.
pub const EVICTIONS_MAX: usize = 8;
/// Interval between two HTTP/2 pings to a client that is silent.
pub const CLIENT_KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);
/// Time in which a client must answer a ping; then its connection is given up.
pub const CLIENT_KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time between two looks at the TLS files.
pub const TLS_RELOAD_INTERVAL: Duration = Duration::from_secs(1);
/// A certificate that ends within this time is a warning.
pub const CERTIFICATE_WARNS_BEFORE: Duration = Duration::from_secs(14 * 24 * 3600);
/// A warning about TLS that still holds is logged again after this time.
pub const WARNING_REPEATS_AFTER: Duration = Duration::from_secs(3600);

//! TLS for the nodes, clients and tools of Holdfast, on rustls.
//!
//! ```text
//!   Files ── pem ──▶ Credentials ─┬─▶ accept ─▶ Stream, and the Certificate of the other side
//!     ▲      reload ──┘           └─▶ Dialer ─▶ Stream, or a gRPC channel
//!   authority
//! ```
//!
//! Certificates are checked only in the handshake. So reloaded files apply to new connections, and existing ones stay
//! open. Only a revocation, or the removal of a CA, ends an open connection.

mod algorithms;
#[cfg(feature = "authority")]
pub mod authority;
mod certificate;
#[cfg(feature = "grpc")]
mod channel;
mod credentials;
mod dialer;
mod error;
#[cfg(test)]
mod fuzz;
mod name;
mod pem;
mod protocols;
mod revocation;
mod verifier;

pub use rustls;
use tokio::net::TcpStream;
pub use tokio_rustls::TlsStream;
pub use tokio_util::either::Either;

pub use self::{
    certificate::Certificate,
    credentials::{Credentials, Files, PEER_URL_PROTOCOL},
    dialer::{Check, Dialer},
    error::{FileError, explain},
    protocols::{DETECTOR_PROTOCOL, Protocols},
    revocation::{Revocable, Revocation},
};

/// A connection without TLS (left) or with it (right).
pub type Stream = Either<TcpStream, Box<TlsStream<TcpStream>>>;

/// The first byte of every TLS connection (RFC 8446, 5.1).
pub const FIRST_BYTE: u8 = 22;

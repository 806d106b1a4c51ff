//! Tests of certificate files and of TLS handshakes.

#![allow(clippy::unwrap_used, reason = "all of this program is a test")]

mod curves;
mod files;
mod recipes;
mod revocation;
mod trust;

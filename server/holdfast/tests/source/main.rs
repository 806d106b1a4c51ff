//! Checks of the repository's source text that the compiler does not make.

#![allow(clippy::unwrap_used, reason = "all of this program is a test")]

mod alerts;
mod features;
mod ignored;
mod imports;
mod settings;
mod tidy;

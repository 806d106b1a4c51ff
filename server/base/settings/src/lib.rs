//! Reads settings as people write them and editors save them.
//!
//! Input with one possible meaning is accepted. Other input is refused with its cause and its line.
//! The server and the fault-testing harness both read their TOML files with this crate.

mod file;
pub mod password_file;
mod path;
pub mod value;

pub use file::{FileError, parse};
pub use path::{Expanded, expand_home};

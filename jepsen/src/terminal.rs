//! Terminal output that ignores write errors. `println!` panics on a closed terminal or pipe, and such a panic could
//! leave a cluster with its faults.

use std::{
    fmt::Display,
    io::{self, Write},
};

/// Prints a line of progress or a warning to standard error.
pub fn note(line: impl Display) {
    let _ = writeln!(io::stderr(), "{line}");
}

/// Prints a line of results to standard output.
pub fn print(line: impl Display) {
    let _ = writeln!(io::stdout(), "{line}");
}

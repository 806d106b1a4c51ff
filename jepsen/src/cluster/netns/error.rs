//! The errors of creating a cluster in network namespaces. Each message says what is missing and what to do.

use std::{fmt, io};

use super::VARIABLE;
use crate::cluster::{machine::about, target::BinaryError};

/// Why a cluster in network namespaces was not started. No process or namespace is left behind.
#[derive(Debug, thiserror::Error)]
pub enum NetnsError {
    /// An option is invalid.
    #[error("{0}")]
    Options(String),
    /// The harness does not run as root.
    #[error(
        "network namespaces need root, and this is user {user}: run it with sudo, or choose the \
         local cluster, which needs no privileges"
    )]
    NotRoot {
        /// The effective user id.
        user: u32,
    },
    /// A required system program is not installed.
    #[error(
        "found no program `{tool}` in PATH, /usr/local/sbin, /usr/sbin and /sbin: install \
         {package}, or choose the local cluster, which does not need it"
    )]
    NoTool {
        /// The name of the missing program.
        tool: &'static str,
        /// The package that contains the program in most distributions.
        package: &'static str,
    },
    /// The kernel refused an operation or does not support it.
    #[error("cannot {what}: {reason} ({remedy})")]
    Refused {
        /// The operation that failed.
        what: &'static str,
        /// The failed command and its output.
        reason: String,
        /// Advice for the user.
        remedy: &'static str,
    },
    /// The environment variable that describes the network has an invalid value.
    #[error("the variable {VARIABLE} is internal to the harness; unset it (`{text}`: {reason})")]
    Variable {
        /// The variable's value.
        text: String,
        /// Why the value is invalid.
        reason: String,
    },
    /// The harness does not run in the namespace that its environment variable names.
    #[error(
        "this is not the network namespace {hub}, in which the nodes can be reached; if you have \
         set the variable {VARIABLE}, unset it"
    )]
    Outside {
        /// Name of the expected namespace.
        hub: String,
    },
    /// The namespace does not exist, or this thread may not enter it.
    #[error("cannot enter the network namespace {name}: {error}")]
    NoEntry {
        /// Name of the namespace.
        name: String,
        /// The error from the operating system.
        error: io::Error,
    },
    /// The nodes' program was not found or does not run.
    #[error(transparent)]
    Binary(#[from] BinaryError),
    /// An operation on a file, a mount or a process failed.
    #[error("{0}")]
    Io(io::Error),
    /// The nodes did not start serving. The message includes the last lines of their logs.
    #[error("{0}")]
    NotServing(String),
}

impl NetnsError {
    pub(super) fn io(what: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let refused = about(what.into());
        move |error| NetnsError::Io(refused(error))
    }

    pub(super) fn refused(what: &'static str, refusal: Refusal) -> Self {
        let forbidden = ["Operation not permitted", "Permission denied"];
        let is_forbidden = forbidden.iter().any(|text| refusal.output.contains(text));
        NetnsError::Refused {
            what,
            reason: refusal.to_string(),
            remedy: if is_forbidden {
                "root lacks the capabilities CAP_SYS_ADMIN and CAP_NET_ADMIN here, as in most \
                     containers; choose the local cluster, which does not need them"
            } else {
                "the kernel may not support this; choose the local cluster, which does not need it"
            },
        }
    }
}

/// The failure of an external command such as `ip` or `nft`.
#[derive(Clone, Debug)]
pub(super) struct Refusal {
    /// The command line.
    pub command: String,
    /// The command's error output, or how it ended.
    pub output: String,
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}` failed: {}", self.command, self.output)
    }
}

//! Exit codes and errors of `holdfastctl`. Scripts can rely on the codes.

use std::{
    ffi::OsStr,
    fmt,
    io::{self, Write},
    os::unix::process::ExitStatusExt,
    process::{ExitCode, ExitStatus},
};

use holdfast_client::{Effect, Error, ErrorKind, TlsFileError};

/// The list of exit codes that `--help` prints.
pub const HELP: &str = "\
Exit codes:
  0      success
  1      the request failed and changed nothing
  2      the command line or the input is wrong; nothing was sent
  3      the request may have taken effect, or its answer could not be printed
  4      no node could serve the request in time; nothing was changed
  5      get, node: the key or the node does not exist
  6      a check found a problem
  7      the wait timed out; the cluster continues with the change
  8      only a part was done; the output names it
  128+N  bench, lock, elect, rolling-restart: stopped by signal N
If a command that you gave fails, its exit code is passed on, unless 8 applies.";

/// Prints a line to standard error. Unlike `eprintln!`, it does not panic when the terminal has closed.
pub fn warn(message: impl fmt::Display) {
    let _ = writeln!(io::stderr(), "holdfastctl: {message}");
}

/// The exit codes of `holdfastctl`. The numbers are part of its interface and never change their meaning.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Code {
    Ok = 0,
    Failed = 1,
    Usage = 2,
    EffectUnknown = 3,
    Unreachable = 4,
    NotFound = 5,
    AtRisk = 6,
    Unfinished = 7,
    Partial = 8,
    HungUp = 129,
    Interrupted = 130,
    Terminated = 143,
}

impl From<Code> for ExitCode {
    fn from(code: Code) -> Self {
        ExitCode::from(code as u8)
    }
}

/// Why a command ended without success.
#[derive(Debug)]
pub enum Failure {
    Request(Error),
    /// The command line or the input is invalid.
    Usage(String),
    /// A local operation failed, such as reading the input.
    Io(io::Error),
    /// The output could not be written. The request may have taken effect.
    Output(io::Error),
    /// A child process that runs the user's command has failed.
    Child(ExitStatus),
    /// The command cannot continue. Holds the exit code and the message.
    Stopped(Code, String),
}

impl Failure {
    pub fn usage(message: impl Into<String>) -> Self {
        Failure::Usage(message.into())
    }

    pub fn cannot_run(program: &OsStr, error: &io::Error) -> Self {
        Failure::Io(io::Error::other(format!(
            "cannot run {}: {error}",
            program.display()
        )))
    }

    pub fn check_child(status: ExitStatus) -> Result<(), Self> {
        if status.success() {
            Ok(())
        } else {
            Err(Failure::Child(status))
        }
    }

    /// Adds what the command had already changed when it failed. A code that says "nothing was changed" becomes
    /// [`Code::Partial`].
    #[must_use]
    pub fn after(self, done: impl fmt::Display) -> Self {
        let code = match self.code() {
            Code::Failed | Code::Usage | Code::Unreachable | Code::NotFound => Code::Partial,
            code => code,
        };
        Failure::Stopped(code, format!("{self}\nalready done: {done}"))
    }

    /// Returns the exit code of the process. The code of a failed child process is passed on, as a shell does.
    pub fn exit_code(&self) -> ExitCode {
        let Failure::Child(status) = self else {
            return self.code().into();
        };
        let code = status.code().or(status.signal().map(|signal| 128 + signal));
        ExitCode::from(code.unwrap_or(1) as u8)
    }

    pub fn code(&self) -> Code {
        match self {
            Failure::Usage(_) => Code::Usage,
            Failure::Io(_) | Failure::Child(_) => Code::Failed,
            Failure::Output(_) => Code::EffectUnknown,
            Failure::Request(error) => of_request(error),
            Failure::Stopped(code, _) => *code,
        }
    }

    /// Returns whether a node closed the connection as a TLS port does when it gets plain text.
    pub fn is_hang_up(&self) -> bool {
        // Match the text, because an error after retries keeps its last failure only as text.
        matches!(self, Failure::Request(error) if error.to_string().contains("may require TLS"))
    }

    /// Returns whether the reader of the output has closed the pipe, as `head` does. This is not reported as an error.
    pub fn is_broken_pipe(&self) -> bool {
        matches!(self, Failure::Output(error) if error.kind() == io::ErrorKind::BrokenPipe)
    }
}

fn of_request(error: &Error) -> Code {
    match error.kind() {
        _ if error.effect() == Effect::Unknown => Code::EffectUnknown,
        ErrorKind::InvalidEndpoint { .. }
        | ErrorKind::InvalidTls(_)
        | ErrorKind::InvalidKeyspace(_)
        | ErrorKind::MixedClusters { .. } => Code::Usage,
        // A timeout means that no node could serve the request, because a refusal would have ended it at once.
        ErrorKind::DeadlineExceeded { .. } => Code::Unreachable,
        _ if error.is_unavailable() => Code::Unreachable,
        _ => Code::Failed,
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Request(error) => error.fmt(f),
            Failure::Usage(message) | Failure::Stopped(_, message) => f.write_str(message),
            Failure::Io(error) => error.fmt(f),
            Failure::Child(status) => write!(f, "the command failed ({status})"),
            Failure::Output(error) => write!(f, "the answer could not be written: {error}"),
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Failure::Request(error)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Failure::Io(error)
    }
}

impl From<TlsFileError> for Failure {
    fn from(error: TlsFileError) -> Self {
        Failure::Usage(error.to_string())
    }
}

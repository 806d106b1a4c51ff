//! Finds the cause of an error that openraft or a group has wrapped in an `io::Error`.

use std::io;

use holdfast_host::Cause;
use holdfast_store::state::StateError;
use holdfast_wal::Failure;

/// Returns the cause of an error, like [`Cause::of`]. Also recognizes wrapped errors of the log and the state store.
pub fn cause_of(error: &io::Error) -> Cause {
    Cause::of_wrapped(error, |inner| {
        let of_state = inner.downcast_ref::<StateError>().map(Cause::from);
        of_state.or_else(|| inner.downcast_ref().map(Failure::cause))
    })
}

#[cfg(test)]
mod tests {
    use holdfast_store::engine::EngineError;
    use holdfast_wal::OpenError;

    use super::*;

    #[test]
    fn errors_of_the_store_and_the_log_keep_their_cause() {
        let full = || io::Error::from(io::ErrorKind::StorageFull);
        let engine = EngineError::io("db", full());
        assert_eq!(Cause::from(&engine), Cause::NoSpace);
        let state = StateError::from(engine);
        assert_eq!(cause_of(&io::Error::other(state)), Cause::NoSpace);
        let opened = OpenError::Io {
            path: "log".into(),
            operation: "open",
            source: full(),
        };
        assert_eq!(Cause::from(&opened), Cause::NoSpace);
    }
}

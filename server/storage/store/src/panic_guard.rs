//! Turns a panic in a third-party engine into an ordinary error.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;

use super::engine::EngineError;

/// Runs `call` and converts a panic into an error. After a panic, the engine's state is unknown. This is safe because
/// an engine's error is fatal and the call is not retried.
pub(super) fn guarded<T>(
    dir: &Path,
    call: impl FnOnce() -> Result<T, EngineError>,
) -> Result<T, EngineError> {
    catch_unwind(AssertUnwindSafe(call)).unwrap_or_else(|panic| {
        super::clock::check(dir)?;
        Err(EngineError::Panicked {
            path: dir.to_path_buf(),
            reason: panic_message(&*panic),
        })
    })
}

pub(super) fn panic_message(panic: &(dyn Any + Send)) -> String {
    match (panic.downcast_ref::<&str>(), panic.downcast_ref::<String>()) {
        (Some(message), _) => (*message).to_owned(),
        (_, Some(message)) => message.clone(),
        _ => "no message".to_owned(),
    }
}

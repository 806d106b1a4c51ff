//! The bodies of planted bugs that are too long for their hooks.

pub(crate) mod elections;
pub(crate) mod log;
pub(crate) mod placement;
pub(crate) mod state;

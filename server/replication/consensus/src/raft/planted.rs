//! Deliberate bugs in the adapter to openraft. These are too long to be inline in `planted!`.

pub(crate) mod log;
pub(crate) mod placement;
pub(crate) mod state;

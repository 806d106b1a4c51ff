//! Bounds of the identity. Each comment says what happens at the bound.

/// Most sessions (process starts) that a node lists when it introduces itself to a peer. At the bound: the oldest is
/// omitted, so a peer that last met an older session cannot detect an old copy by its sessions.
pub const SESSIONS_SENT_MAX: usize = 256;

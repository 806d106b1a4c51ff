//! Bounds of the identity. Each comment says what happens at the bound.

/// Sessions that a node tells by name when it introduces itself. At the bound the oldest is left
/// out; a peer that met the node longer ago cannot judge its chain.
pub const SESSIONS_TOLD_MAX: usize = 256;

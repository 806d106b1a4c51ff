//! Bounds of the identity. Each comment says what happens at the bound.

/// Most boots (process starts) that a node lists when it introduces itself to a peer. At the bound: the oldest is
/// omitted, so a peer that last met an older boot cannot detect an old copy by its boots.
pub const BOOTS_SENT_MAX: usize = 256;

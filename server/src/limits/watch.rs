//! Bounds of watches.

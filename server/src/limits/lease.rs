//! Bounds of leases.

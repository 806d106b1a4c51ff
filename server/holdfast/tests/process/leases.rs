//! Leases on real nodes.

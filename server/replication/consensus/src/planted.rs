//! Deliberate bugs that the tests must detect. These are too long to be inline in `planted!`.

pub(crate) mod elections;

//! The text that fills a value to its size.

use std::sync::LazyLock;

use rand::{RngExt, SeedableRng, rngs::StdRng};

/// Random letters, the same for all values. Nodes compress what they send, so a regular text would cross their links in
/// small packets.
pub(super) static LETTERS: LazyLock<String> = LazyLock::new(|| {
    let mut rng = StdRng::seed_from_u64(0);
    (0..4096).map(|_| rng.random_range('a'..='z')).collect()
});

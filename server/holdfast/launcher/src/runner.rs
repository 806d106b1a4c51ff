//! Runs a test with its own runtime and a printed seed.

use std::pin::Pin;

use parking_lot::RwLock;
use rand::{SeedableRng, rngs::StdRng};

/// The environment variable that sets the random seed, to repeat the random choices of a failed test.
const SEED: &str = "HOLDFAST_TEST_SEED";

/// Keeps timing-sensitive tests apart from all other tests of a program. They take the write lock, and the others take
/// the read lock. [`run`] and [`run_alone`] take it for their caller.
pub static MACHINE: RwLock<()> = RwLock::new(());

/// Runs a test in parallel with others. Most tests wait more than they compute.
pub fn run(test: impl AsyncFnOnce(&mut StdRng)) {
    let _shared = MACHINE.read();
    run_seeded(test);
}

/// Runs a test whose result depends on timing, while no other test runs.
pub fn run_alone(test: impl AsyncFnOnce(&mut StdRng)) {
    let _exclusive = MACHINE.write();
    run_seeded(test);
}

fn run_seeded(test: impl AsyncFnOnce(&mut StdRng)) {
    // Boxed, so that the runtime is compiled once, and not again for each test.
    block_on(Box::pin(async { test(&mut seeded_rng()).await }));
}

fn seeded_rng() -> StdRng {
    let seed = match std::env::var(SEED) {
        Ok(seed) => seed.parse().expect("the seed is a number"),
        Err(_) => rand::random::<u64>(),
    };
    println!("{SEED}={seed}");
    StdRng::seed_from_u64(seed)
}

fn block_on(test: Pin<Box<dyn Future<Output = ()> + '_>>) {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("a runtime")
        .block_on(test);
}

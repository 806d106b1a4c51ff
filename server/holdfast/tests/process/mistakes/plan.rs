//! The mistakes that an operator can make, and random sequences of them.

use rand::{
    RngExt, SeedableRng,
    rngs::StdRng,
    seq::{IndexedRandom, SliceRandom},
};

/// What happens to some machines. All but the clones are stopped together, changed, and started together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mistake {
    /// Their volumes are not mounted.
    Empty,
    /// They get copies of their directories from before the cluster's last restart.
    Old,
    /// All machines get snapshots that were taken while they ran, before the last write.
    RollBack,
    /// They get the directories of another cluster with the same name.
    Foreign,
    /// They get the wrong directories that they had last, with all that has happened to those.
    Previous,
    /// Each gets the right directory of the next one.
    Swap,
    /// They get new addresses, and keep the directories that they have.
    Move,
    /// Each gets the addresses of the next one, and keeps its directory.
    ExchangeAddresses,
    /// They get their right directories.
    PutBack,
    /// Copies of the running nodes start at new addresses.
    LiveClone,
    /// The same, but the copies still advertise the URLs of their originals.
    CloneWithSameUrls,
    /// Old copies start at new addresses.
    OldClone,
}

/// The cluster before the first mistake.
#[derive(Clone, Copy, Debug)]
pub struct Shape {
    pub founders: usize,
    /// Founders and nodes that have joined.
    pub machines: usize,
    pub are_founders_drained: bool,
    pub foreign: Option<Foreign>,
}

/// Where the other cluster ran.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Foreign {
    SameAddresses,
    OtherAddresses,
}

impl Shape {
    pub fn of(founders: usize, machines: usize) -> Self {
        Self {
            founders,
            machines,
            are_founders_drained: false,
            foreign: None,
        }
    }
}

#[derive(Debug)]
pub struct Plan {
    pub shape: Shape,
    pub steps: Vec<(Mistake, Vec<usize>)>,
}

/// A mistake is listed once for each share of its probability.
const MISTAKES: [Mistake; 15] = [
    Mistake::Empty,
    Mistake::Empty,
    Mistake::Empty,
    Mistake::Old,
    Mistake::Old,
    Mistake::Foreign,
    Mistake::Previous,
    Mistake::Swap,
    Mistake::Move,
    Mistake::PutBack,
    Mistake::PutBack,
    Mistake::PutBack,
    Mistake::LiveClone,
    Mistake::CloneWithSameUrls,
    Mistake::OldClone,
];

impl Plan {
    pub fn random(seed: u64) -> Self {
        let rng = &mut StdRng::seed_from_u64(seed);
        let sizes = [(3, 3), (3, 3), (1, 3), (3, 4), (5, 5), (3, 6)];
        let (founders, machines) = *sizes.choose(rng).unwrap();
        let steps = (0..rng.random_range(3..=6)).map(|_| {
            let mut chosen: Vec<usize> = (0..machines).collect();
            match rng.random_range(0..6) {
                0 => {}
                1 => chosen.truncate(founders),
                kind => {
                    chosen.shuffle(rng);
                    let count = rng.random_range(1..machines);
                    chosen.truncate(if kind < 4 { 1 } else { count });
                }
            }
            (*MISTAKES.choose(rng).unwrap(), chosen)
        });
        let steps: Vec<_> = steps.collect();
        let foreign = [Foreign::SameAddresses, Foreign::OtherAddresses].choose(rng);
        let needs_foreign = steps.iter().any(|step| step.0 == Mistake::Foreign);
        let shape = Shape {
            are_founders_drained: machines == 6 && rng.random_bool(0.7),
            foreign: foreign.copied().filter(|_| needs_foreign),
            ..Shape::of(founders, machines)
        };
        Self { shape, steps }
    }
}

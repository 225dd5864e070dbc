//! Gives the tests their seeds and random numbers. tests/support/seeds.py and tests-c/check.c choose seeds by the same rule.

use std::env;
use std::ops::Range;

use twox_hash::XxHash3_64;

/// Tests run consecutive seeds. This distance keeps those of two values of the variable apart.
const DISTANCE: u64 = 1_000_000;

fn offset() -> Option<u64> {
    let text = env::var("DQLITEPY_TEST_SEED").ok().filter(|text| !text.is_empty())?;
    let Ok(number) = text.parse::<u32>() else {
        panic!("DQLITEPY_TEST_SEED is {text}, and must be a number from 0 to 4294967295");
    };
    Some(u64::from(number) * DISTANCE)
}

/// Returns a test's default seed, moved by `DQLITEPY_TEST_SEED`.
pub fn chosen_seed(default: u64) -> u64 {
    default + offset().unwrap_or(0)
}

pub fn chosen_seeds(default: Range<u64>) -> Range<u64> {
    chosen_seed(default.start)..chosen_seed(default.end)
}

/// Returns the range `FIRST..END` in a test's own variable, or else [`chosen_seeds`].
pub fn seeds_in(variable: &str, default: Range<u64>) -> Range<u64> {
    let Ok(text) = env::var(variable) else {
        return chosen_seeds(default);
    };
    text.split_once("..")
        .and_then(|(first, end)| Some(first.parse().ok()?..end.parse().ok()?))
        .unwrap_or_else(|| panic!("{variable} is {text}, and must be FIRST..END"))
}

/// Returns the settings of a property test, with the seed from [`chosen_seed`].
#[cfg(feature = "proptest")]
pub fn properties() -> proptest::test_runner::Config {
    use proptest::test_runner::{Config, RngSeed};

    Config {
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(chosen_seed(1)),
        ..Config::default()
    }
}

/// A generator that hashes a counter. The seeds that find planted bugs depend on its exact sequence.
#[derive(Default)]
pub struct Random {
    seed: u64,
    position: u64,
}

impl Random {
    pub fn new(seed: u64) -> Self {
        Self { seed, position: 0 }
    }

    /// Returns a generator that begins at this position in the sequence of seed 0.
    pub fn at(position: u64) -> Self {
        Self { seed: 0, position }
    }

    /// Skips one number, and returns its position, which no other call returns.
    pub fn unique(&mut self) -> u64 {
        self.position = self.position.wrapping_add(1);
        self.position
    }

    pub fn below(&mut self, limit: u64) -> u64 {
        XxHash3_64::oneshot_with_seed(self.seed, &self.unique().to_le_bytes()) % limit
    }

    pub fn index(&mut self, length: usize) -> usize {
        self.below(length as u64) as usize
    }

    pub fn chance(&mut self, per_mille: u64) -> bool {
        self.below(1000) < per_mille
    }

    pub fn fork(&mut self) -> Self {
        Self::at(self.below(u64::MAX))
    }
}

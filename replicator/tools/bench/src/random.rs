//! Random numbers that depend only on a seed.

use std::{ops::RangeInclusive, time::Duration};

/// A SplitMix64 generator: a seed gives the same numbers on every machine.
#[derive(Debug, Clone)]
pub struct SeededRandom(u64);

impl SeededRandom {
    /// Creates an independent stream for one `part` of a run, such as a round, so that draws in one part don't affect
    /// another.
    pub fn new(seed: u64, part: u64) -> Self {
        let mut mixed = Self(seed ^ part.wrapping_mul(0xd6e8_feb8_6659_fd93));
        mixed.next_u64();
        mixed
    }

    pub fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a number in `0..bound`, with a harmless modulo bias. `bound` must not be 0.
    pub fn below(&mut self, bound: usize) -> usize {
        usize::try_from(self.next_u64() % bound as u64).expect("it is below a usize")
    }

    pub fn millis(&mut self, range: RangeInclusive<u64>) -> Duration {
        let (low, high) = range.into_inner();
        Duration::from_millis(low + self.next_u64() % (high - low + 1))
    }

    pub fn coin(&mut self) -> bool {
        self.next_u64() & 1 == 1
    }

    /// `count` different numbers below `bound`, in random order.
    pub fn sample(&mut self, count: usize, bound: usize) -> Vec<usize> {
        let mut all: Vec<usize> = (0..bound).collect();
        (0..count.min(bound)).map(|_| all.swap_remove(self.below(all.len()))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn same_seed_and_part_give_the_same_numbers() {
        let draw = |seed, part| {
            let mut random = SeededRandom::new(seed, part);
            (random.sample(2, 5), random.millis(1..=1_000), random.coin(), random.below(1 << 20))
        };
        assert_eq!(draw(7, 1), draw(7, 1));
        assert_ne!(draw(7, 1), draw(7, 2));
        assert_ne!(draw(7, 1), draw(8, 1));
    }

    #[test]
    fn samples_have_no_repetitions() {
        let mut random = SeededRandom::new(1, 0);
        for _ in 0..100 {
            let mut sample = random.sample(3, 5);
            sample.sort_unstable();
            sample.dedup();
            assert_eq!(sample.len(), 3);
            assert!(sample.iter().all(|index| *index < 5));
        }
    }
}

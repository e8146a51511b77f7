//! Random numbers from the operating system or, in a simulation, from a seed.

use std::cell::{Cell, RefCell};
use std::marker::PhantomData;

thread_local! {
    /// Set while a simulation runs on this thread.
    static SEEDED: Cell<Option<Sequence>> = const { Cell::new(None) };

    /// Random bytes of the operating system that nobody has got yet.
    static UNUSED: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// A connect needs four ids. With this many bytes at a time, 18 connects share one system call.
const BLOCK_BYTES: usize = 1024;

fn fill_from_system(bytes: &mut [u8]) {
    let draw =
        |into: &mut [u8]| getrandom::fill(into).expect("the operating system has random numbers");
    let taken = UNUSED.try_with(|unused| {
        let mut unused = unused.borrow_mut();
        if unused.len() < bytes.len() {
            unused.resize(BLOCK_BYTES.max(bytes.len()), 0);
            draw(&mut unused);
        }
        let left = unused.len() - bytes.len();
        bytes.copy_from_slice(unused.drain(left..).as_slice());
    });
    // A thread that ends may have dropped its block.
    taken.unwrap_or_else(|_| draw(bytes));
}

/// Fills `bytes` with random bits.
pub fn fill(bytes: &mut [u8]) {
    let Some(mut sequence) = SEEDED.get() else {
        return fill_from_system(bytes);
    };
    for chunk in bytes.chunks_mut(8) {
        chunk.copy_from_slice(&sequence.next().to_le_bytes()[..chunk.len()]);
    }
    SEEDED.set(Some(sequence));
}

pub fn number() -> u64 {
    let mut bytes = [0; 8];
    fill(&mut bytes);
    u64::from_le_bytes(bytes)
}

/// Makes all random numbers on this thread depend on `seed` until the guard is dropped, so that a
/// simulation can be repeated. Only a simulation may call this: with the seed, anyone can predict
/// all ids.
#[must_use]
pub fn seed_thread(seed: u64) -> SeededThread {
    SEEDED.set(Some(Sequence::new(seed)));
    SeededThread(PhantomData)
}

/// While this guard exists, the random numbers of its thread come from a seed.
#[derive(Debug)]
pub struct SeededThread(PhantomData<*const ()>);

impl Drop for SeededThread {
    fn drop(&mut self) {
        SEEDED.set(None);
    }
}

/// The sequence of numbers that follows from a seed (`SplitMix64`). It is well mixed, but not
/// secret.
#[derive(Clone, Copy, Debug)]
pub struct Sequence(u64);

impl Sequence {
    pub fn new(seed: u64) -> Self {
        Self(seed)
    }

    #[expect(clippy::should_implement_trait, reason = "it never ends, and needs no adapters")]
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }

    /// Returns a number below `bound`, which must not be 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        // The remainder favours small numbers, but this does not matter for the small bounds that
        // tests use.
        self.next() % bound
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_bytes_of_the_system_are_given_twice() {
        let mut seen = std::collections::HashSet::new();
        for len in [15, 8, 32, 3 * BLOCK_BYTES].into_iter().chain([15; 200]) {
            let mut bytes = vec![0; len];
            fill(&mut bytes);
            assert!(bytes.windows(8).all(|part| seen.insert(part.to_vec())));
        }
    }

    #[test]
    fn same_seed_gives_same_numbers_until_its_guard_is_dropped() {
        let draw = || std::array::from_fn::<u64, 4, _>(|_| number());
        let [one, again, another] = [7, 7, 8].map(|seed| {
            let _seeded = seed_thread(seed);
            draw()
        });
        assert_eq!(one, again);
        assert_ne!(one, another);
        assert_ne!(draw(), draw());
    }

    #[test]
    fn every_byte_is_filled() {
        let _seeded = seed_thread(1);
        let mut drawn = [[0; 15]; 16];
        for bytes in &mut drawn {
            fill(bytes);
        }
        assert!((0..15).all(|at| drawn.iter().any(|bytes| bytes[at] != 0)));
    }
}

//! Random numbers from the operating system or, in a simulation, from a seed.

#[cfg(feature = "planted-bugs")]
mod seeded;

use std::cell::RefCell;

#[cfg(feature = "planted-bugs")]
pub use seeded::{SeededThread, Sequence, seed_thread};

thread_local! {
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
    #[cfg(feature = "planted-bugs")]
    if seeded::fill(bytes) {
        return;
    }
    fill_from_system(bytes);
}

pub fn number() -> u64 {
    let mut bytes = [0; 8];
    fill(&mut bytes);
    u64::from_le_bytes(bytes)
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

//! Takes the random numbers of a simulation from a seed.

use std::cell::Cell;
use std::marker::PhantomData;

thread_local! {
    /// Set while a simulation runs on this thread.
    static SEEDED: Cell<Option<Sequence>> = const { Cell::new(None) };
}

/// Returns false if no simulation runs on this thread.
pub(super) fn fill(bytes: &mut [u8]) -> bool {
    let Some(mut sequence) = SEEDED.get() else { return false };
    for chunk in bytes.chunks_mut(8) {
        chunk.copy_from_slice(&sequence.next().to_le_bytes()[..chunk.len()]);
    }
    SEEDED.set(Some(sequence));
    true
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

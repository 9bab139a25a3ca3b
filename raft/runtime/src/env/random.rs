//! Random numbers for election timeouts, incarnation ids and the order of queues.
//!
//! The generator is seeded by the operating system, unless a simulation has seeded its thread.

use rand::{Rng, TryRng};

/// Random number generator of the thread that created it.
#[derive(Debug)]
pub struct NodeRng(Source);

#[derive(Debug)]
enum Source {
    System(rand::rngs::ThreadRng),
    #[cfg(any(test, feature = "testing"))]
    Seeded,
}

/// Returns the current thread's random number generator.
pub fn thread_rng() -> NodeRng {
    #[cfg(any(test, feature = "testing"))]
    if seeded::is_on() {
        return NodeRng(Source::Seeded);
    }
    NodeRng(Source::System(rand::rng()))
}

/// Returns `true` with a probability of `percent` in 100.
pub fn chance(percent: u32) -> bool {
    thread_rng().next_u32() % 100 < percent
}

/// Returns the id of this process, or a constant if a simulation has seeded this thread.
pub fn process_id() -> u32 {
    #[cfg(any(test, feature = "testing"))]
    if seeded::is_on() {
        // No real process has this id.
        return i32::MAX.cast_unsigned();
    }
    std::process::id()
}

impl TryRng for NodeRng {
    type Error = !;

    fn try_next_u32(&mut self) -> Result<u32, !> {
        Ok((self.try_next_u64()? >> 32) as u32)
    }

    fn try_next_u64(&mut self) -> Result<u64, !> {
        Ok(match &mut self.0 {
            Source::System(system) => system.next_u64(),
            #[cfg(any(test, feature = "testing"))]
            Source::Seeded => seeded::next(),
        })
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), !> {
        for chunk in bytes.chunks_mut(8) {
            let word = self.try_next_u64()?.to_le_bytes();
            chunk.copy_from_slice(&word[..chunk.len()]);
        }
        Ok(())
    }
}

#[cfg(any(test, feature = "testing"))]
pub use seeded::seed_this_thread;

#[cfg(any(test, feature = "testing"))]
mod seeded {
    use std::cell::Cell;

    thread_local! {
        static STATE: Cell<Option<u64>> = const { Cell::new(None) };
    }

    /// Makes all later random numbers on the current thread a deterministic function of `seed`.
    ///
    /// For simulations, which run all nodes on one thread. Other threads are not affected.
    pub fn seed_this_thread(seed: u64) {
        STATE.set(Some(seed));
    }

    pub(super) fn is_on() -> bool {
        STATE.get().is_some()
    }

    /// Returns the next pseudo-random number of the SplitMix64 sequence.
    pub(super) fn next() -> u64 {
        let state = STATE
            .get()
            .unwrap_or_default()
            .wrapping_add(0x9e37_79b9_7f4a_7c15);
        STATE.set(Some(state));
        let mut mixed = state;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        mixed ^ (mixed >> 31)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn some(count: usize) -> Vec<u64> {
        let mut rng = thread_rng();
        (0..count).map(|_| rng.next_u64()).collect()
    }

    #[test]
    fn only_a_seeded_thread_repeats_its_sequence() {
        let system = some(4);
        assert_ne!(system, some(4));
        seed_this_thread(1_234_567);
        let seeded = some(4);
        // The reference output of SplitMix64 for this seed.
        assert_eq!(seeded[0], 6_457_827_717_110_365_317);
        seed_this_thread(1_234_567);
        assert_eq!(seeded, some(4));
        let elsewhere = std::thread::spawn(|| some(4)).join();
        assert_ne!(elsewhere.ok(), Some(seeded));
    }
}

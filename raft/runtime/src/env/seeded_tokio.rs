//! A Tokio runtime with fixed random numbers, for tests that must repeat exactly.
//!
//! `#[tokio::test]` has no option for a seed, but it takes the runtime builder from the path in its
//! `crate` option. Import this module and write
//! `#[tokio::test(start_paused = true, crate = "seeded_tokio")]`.
//!
//! The seed determines election timeouts and the branch order of `select!`. It is 1, unless the
//! variable `TEST_SEED` holds another number.

pub use tokio::pin;

/// The part of `tokio::runtime` that `#[tokio::test]` uses.
pub mod runtime {
    use crate::env::random::seed_this_thread;

    /// Source of seeded runtime builders.
    pub struct Builder;

    impl Builder {
        /// Seeds the current thread, and returns a builder of a runtime with the same seed.
        ///
        /// # Panics
        ///
        /// Panics if `TEST_SEED` is not a number.
        pub fn new_current_thread() -> tokio::runtime::Builder {
            let seed = std::env::var("TEST_SEED")
                .map_or(1, |text| text.parse().expect("TEST_SEED is a number"));
            seed_this_thread(seed);
            #[cfg_attr(not(tokio_unstable), expect(unused_mut))]
            let mut builder = tokio::runtime::Builder::new_current_thread();
            #[cfg(tokio_unstable)]
            builder.rng_seed(tokio::runtime::RngSeed::from_bytes(&seed.to_le_bytes()));
            builder
        }
    }
}

//! Bounds the free memory that glibc's allocator keeps. Other allocators need no such help.
//!
//! Each arena keeps the memory that was freed in it, and a worker changes its thread, and so its
//! arena, whenever it blocks. The process would grow to a multiple of the memory that it uses.

#[cfg(target_env = "gnu")]
#[expect(unsafe_code, reason = "both functions accept any arguments")]
unsafe extern "C" {
    safe fn mallopt(parameter: i32, value: i32) -> i32;
    safe fn malloc_trim(pad: usize) -> i32;
}

/// Limits glibc to one memory arena per core, from two to four, unless `MALLOC_ARENA_MAX` is set.
pub fn limit_malloc_arenas() {
    #[cfg(target_env = "gnu")]
    if std::env::var_os("MALLOC_ARENA_MAX").is_none() {
        const M_ARENA_MAX: i32 = -8;
        let cores = std::thread::available_parallelism().map_or(2, usize::from);
        mallopt(M_ARENA_MAX, cores.clamp(2, 4) as i32);
    }
}

#[cfg(test)]
thread_local! {
    /// The number of times that this thread has released free memory.
    pub(super) static RELEASES: std::cell::Cell<u32> = const { std::cell::Cell::new(0) };
}

/// Returns the free pages of all arenas to the operating system. This takes milliseconds.
pub(super) fn release_free_memory() {
    #[cfg(test)]
    RELEASES.set(RELEASES.get() + 1);
    #[cfg(target_env = "gnu")]
    malloc_trim(0);
}

//! Measurement of the disk space that a deletion frees.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

/// The bytes that this process has preallocated. A new segment would hide the space of a deleted one.
static ALLOCATED: AtomicU64 = AtomicU64::new(0);
/// The number of attempts to measure the free space between two preallocations.
const MEASUREMENTS_MAX: usize = 3;

/// Records that this process has preallocated `bytes`.
pub(super) fn note_allocation(bytes: u64) {
    ALLOCATED.fetch_add(bytes, Ordering::Relaxed);
}

/// The effect of deleted files on the free space of their file system, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Freed {
    /// The space that the files occupied.
    pub allocated: u64,
    /// The part of that space which became free during the deletion. It is smaller if a link, a
    /// snapshot or a reader keeps a file, or if the file system frees space in the background.
    pub returned: u64,
}

impl Freed {
    /// Adds another deletion to a total.
    pub fn add(&mut self, other: Freed) {
        self.allocated += other.allocated;
        self.returned += other.returned.min(other.allocated);
    }

    /// Returns the growth of a total since its `earlier` value.
    #[must_use]
    pub fn since(self, earlier: Freed) -> Freed {
        Freed {
            allocated: self.allocated - earlier.allocated,
            returned: self.returned - earlier.returned,
        }
    }
}

/// Runs `step`, and returns the bytes that became free meanwhile on the file system of `path`.
pub(super) fn gain(
    free_bytes: impl Fn(&Path) -> io::Result<u64>,
    path: &Path,
    step: impl FnOnce() -> io::Result<()>,
) -> io::Result<u64> {
    let dir = path.parent().unwrap_or(path);
    let before = free_or_allocated(|| free_bytes(dir)).unwrap_or(u64::MAX);
    step()?;
    let after = free_or_allocated(|| free_bytes(dir)).unwrap_or(0);
    Ok(after.saturating_sub(before))
}

/// Returns the sum of the free bytes and [`ALLOCATED`], which a preallocation does not change.
fn free_or_allocated(free_bytes: impl Fn() -> io::Result<u64>) -> io::Result<u64> {
    let mut sum = 0;
    for _ in 0..MEASUREMENTS_MAX {
        let allocated = ALLOCATED.load(Ordering::Relaxed);
        sum = free_bytes()?.saturating_add(allocated);
        // The free bytes may or may not reflect a concurrent preallocation.
        if ALLOCATED.load(Ordering::Relaxed) == allocated {
            break;
        }
    }
    Ok(sum)
}

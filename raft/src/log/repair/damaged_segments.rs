//! Segments in which a reader met damage, and how long readers wait for their repair.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::sync::watch;

use crate::types::Position;

const LOOK_EVERY_MS: u64 = 10;

/// The cause of an `io::Error` that says: no valid entry begins at this position.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
pub(crate) struct Damage {
    pub position: Position,
    pub text: String,
}

impl Damage {
    pub fn position_in(error: &io::Error) -> Option<Position> {
        Some(error.get_ref()?.downcast_ref::<Damage>()?.position)
    }
}

#[derive(Default)]
pub(crate) struct DamagedSegments {
    /// By first position.
    segments: watch::Sender<BTreeSet<Position>>,
    /// 0 while nobody repairs.
    patience_ms: AtomicU64,
    /// Pieces that were repaired since the log was opened.
    pub repairs: AtomicU64,
}

impl DamagedSegments {
    pub fn add(&self, segment: Position) {
        self.segments.send_if_modified(|all| all.insert(segment));
    }

    pub fn remove(&self, segment: Position) {
        self.segments.send_if_modified(|all| all.remove(&segment));
    }

    pub fn watch(&self) -> watch::Receiver<BTreeSet<Position>> {
        self.segments.subscribe()
    }

    /// Counts for those who wait already, too.
    pub fn set_patience(&self, patience: Duration) {
        let ms = u64::try_from(patience.as_millis()).unwrap_or(u64::MAX);
        self.patience_ms.store(ms, Ordering::Relaxed);
    }

    /// Pauses for a reader, with a thread or without, until the segment is repaired or patience is at its end.
    pub(crate) fn pauses(&self, segment: Position) -> impl Iterator<Item = Duration> {
        let goes_on = move |count: &u64| {
            count * LOOK_EVERY_MS < self.patience_ms.load(Ordering::Relaxed)
                && self.segments.borrow().contains(&segment)
        };
        (0..)
            .take_while(goes_on)
            .map(|_| Duration::from_millis(LOOK_EVERY_MS))
    }
}

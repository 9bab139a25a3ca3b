//! Numbers the sends of this node's clients. When a leader is lost, one can be handed to the next leader by its number, and is
//! still stored once.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::store::{OPEN_NUMBERS_MAX, SendId};

/// A send may be stored until this long before its deadline: its client hears that the outcome is not known only when no
/// copy can be stored any more, whichever node's estimate of the time counts.
const MARGIN: Duration = Duration::from_millis(100);

/// A node that has no session so long after its start is far behind, or alone.
const OPENS_WITHIN: Duration = Duration::from_secs(3);

pub struct Session {
    numbers: Mutex<Numbers>,
    started: Instant,
}

impl Default for Session {
    fn default() -> Session {
        Session {
            numbers: Mutex::default(),
            started: Instant::now(),
        }
    }
}

#[derive(Default)]
struct Numbers {
    /// `None` until the group knows of it.
    session: Option<u64>,
    lowest: u64,
    /// From `lowest` on: which still wait for their outcome.
    open: VecDeque<bool>,
}

/// A number that waits for its outcome, until it is dropped.
pub struct OpenNumber {
    session: Arc<Session>,
    pub send: SendId,
}

impl Numbers {
    fn close(&mut self, number: u64) {
        self.open[(number - self.lowest) as usize] = false;
        while self.open.front() == Some(&false) {
            self.open.pop_front();
            self.lowest += 1;
        }
    }
}

impl Session {
    fn lock(&self) -> MutexGuard<'_, Numbers> {
        // No code panics while it changes the numbers: a poisoned lock is whole.
        self.numbers.lock()
    }

    /// The group knows of this process's session.
    pub(super) fn opened(&self, session: u64) {
        self.lock().session = Some(session);
    }

    pub(super) fn opens_soon(&self) -> bool {
        self.started.elapsed() < OPENS_WITHIN
    }

    /// The next number; `None` while there is no session, or when too many wait.
    pub fn number(self: &Arc<Self>, now_ms: i64, time_limit: Duration) -> Option<OpenNumber> {
        let latest_ms = now_ms + time_limit.saturating_sub(MARGIN).as_millis() as i64;
        let mut numbers = self.lock();
        let session = numbers.session?;
        let open = numbers.open.len() as u64;
        if open == OPEN_NUMBERS_MAX {
            return None;
        }
        numbers.open.push_back(true);
        Some(OpenNumber {
            session: self.clone(),
            send: SendId {
                session,
                number: numbers.lowest + open,
                lowest: numbers.lowest,
                latest_ms,
            },
        })
    }
}

impl Drop for OpenNumber {
    fn drop(&mut self) {
        self.session.lock().close(self.send.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn numbers_are_bounded_by_the_oldest_that_waits() {
        let session = Arc::new(Session::default());
        let limit = Duration::from_secs(2);
        assert!(session.number(0, limit).is_none(), "no session yet");
        session.lock().session = Some(7);
        let mut open: Vec<_> = (0..OPEN_NUMBERS_MAX)
            .map(|_| session.number(0, limit).unwrap())
            .collect();
        assert!(session.number(0, limit).is_none());
        // Later ones that have ended make no room.
        open.truncate(3);
        assert!(session.number(0, limit).is_none());
        open.remove(0);
        let next = session.number(5_000, limit).unwrap();
        assert_eq!((next.send.number, next.send.lowest), (OPEN_NUMBERS_MAX, 1));
        assert_eq!(next.send.latest_ms, 6_900);
        drop(open);
        assert_eq!(session.lock().lowest, OPEN_NUMBERS_MAX);
    }
}

//! Sequence numbers for the sends of this node's clients, which make forwarding exactly-once.
//!
//! 1. At startup the process opens a session through the log. This ends the node's previous
//!    session.
//! 2. Each send gets a [`SendId`] with the next sequence number, the lowest number that is still
//!    open, and a deadline in log time. The number stays open until the request ends.
//! 3. If the leader fails, the router submits the send to the next leader with the same id.
//! 4. Apply stores the first copy and records its outcome. Later copies receive that outcome.
//!
//! Apply discards a recorded outcome only when a later send reports a higher lowest open number, or
//! when the session ends. From then on it rejects all copies of that send, so no send is stored
//! twice. Apply also rejects copies after the deadline, so a send cannot be stored with a log time
//! later than its response. A retry by the client is a new send with a new number, and is not
//! covered. The store's `sessions` module implements the apply side.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use crate::store::{OPEN_NUMBERS_MAX, SendId};

/// The time by which a send's deadline in log time precedes its response deadline. The margin
/// covers differences between the nodes' estimates of log time.
const MARGIN: Duration = Duration::from_millis(100);

/// The time after startup in which sends wait for the session to open. A node that takes longer is
/// lagging or isolated.
const OPENS_WITHIN: Duration = Duration::from_secs(3);

pub(crate) struct Session {
    numbers: Mutex<SequenceNumbers>,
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
struct SequenceNumbers {
    /// The session id, or `None` until the session is open.
    session: Option<u64>,
    lowest: u64,
    /// Whether each sequence number from `lowest` onward is still open.
    open: VecDeque<bool>,
}

/// The sequence number of a send in progress. Dropping the value closes the number.
pub(crate) struct OpenSequenceNumber {
    session: Arc<Session>,
    pub send: SendId,
}

impl SequenceNumbers {
    fn close(&mut self, number: u64) {
        self.open[(number - self.lowest) as usize] = false;
        while self.open.front() == Some(&false) {
            self.open.pop_front();
            self.lowest += 1;
        }
    }
}

impl Session {
    fn lock(&self) -> MutexGuard<'_, SequenceNumbers> {
        self.numbers.lock()
    }

    /// Records that the command which opens this process's session has been applied.
    pub(super) fn opened(&self, session: u64) {
        self.lock().session = Some(session);
    }

    pub(super) fn opens_soon(&self) -> bool {
        self.started.elapsed() < OPENS_WITHIN
    }

    /// Assigns the next sequence number. Returns `None` if the session is not open yet, or if the
    /// oldest open number is [`OPEN_NUMBERS_MAX`] behind.
    pub fn number(
        self: &Arc<Self>,
        now_ms: i64,
        time_limit: Duration,
    ) -> Option<OpenSequenceNumber> {
        let latest_ms = now_ms + time_limit.saturating_sub(MARGIN).as_millis() as i64;
        let mut numbers = self.lock();
        let session = numbers.session?;
        let open = numbers.open.len() as u64;
        if open == OPEN_NUMBERS_MAX {
            return None;
        }
        numbers.open.push_back(true);
        Some(OpenSequenceNumber {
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

impl Drop for OpenSequenceNumber {
    fn drop(&mut self) {
        self.session.lock().close(self.send.number);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_oldest_open_sequence_number_bounds_the_window() {
        let session = Arc::new(Session::default());
        let limit = Duration::from_secs(2);
        assert!(session.number(0, limit).is_none(), "no session yet");
        session.lock().session = Some(7);
        let mut open: Vec<_> = (0..OPEN_NUMBERS_MAX)
            .map(|_| session.number(0, limit).unwrap())
            .collect();
        assert!(session.number(0, limit).is_none());
        // Closing later numbers does not advance the window.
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

//! Links each poll of a push consumer to its next poll of the same assignment.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};

use parking_lot::Mutex;
use prost::Message as _;
use quorumlog_protocol::grpc::ReceiveMessageRequest;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

/// The latest poll of each assignment, for as long as that poll is in use.
#[derive(Default)]
pub(crate) struct Polls(Mutex<BTreeMap<u64, Weak<Poll>>>);

/// The start of a poll.
#[derive(Clone, Copy)]
pub(crate) struct PollAttempt {
    pub arrived: Instant,
    /// The hash of the attempt id, if the client sends one.
    pub id: Option<u64>,
}

pub(crate) struct Poll {
    polls: Arc<Polls>,
    assignment: u64,
    pub attempt: PollAttempt,
    pub next: OnceLock<PollAttempt>,
}

impl Polls {
    /// Records a poll, also as the successor of the previous poll of its assignment.
    pub(crate) fn begin(
        self: &Arc<Self>,
        request: &ReceiveMessageRequest,
        arrived: Instant,
    ) -> Arc<Poll> {
        let (queue, id) = (request.message_queue.as_ref(), request.attempt_id());
        let poll = Arc::new(Poll {
            polls: self.clone(),
            assignment: queue.map_or(0, |queue| xxh3_64(&queue.encode_to_vec())),
            attempt: PollAttempt {
                arrived,
                id: (!id.is_empty()).then(|| xxh3_64(id.as_bytes())),
            },
            next: OnceLock::new(),
        });
        let previous = self.0.lock().insert(poll.assignment, Arc::downgrade(&poll));
        if let Some(previous) = previous.as_ref().and_then(Weak::upgrade) {
            previous.next.get_or_init(|| poll.attempt);
        }
        poll
    }
}

impl Drop for Poll {
    fn drop(&mut self) {
        let mut latest = self.polls.0.lock();
        if latest
            .get(&self.assignment)
            .is_some_and(|poll| poll.strong_count() == 0)
        {
            latest.remove(&self.assignment);
        }
    }
}

//! The starts of pull consumers whose group has not committed in a topic here.
//!
//! Such a group holds nothing, because it may keep its offsets elsewhere. A commit in another broker
//! group refutes that. Its starts here are then stored, so that it neither loses the later messages,
//! nor receives the whole history as a reader of that group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorumlog_api::{Caller, CommitOffsetRequest};
use tokio::time::{Instant, sleep};

use super::offset_commits::PullOffsets;
use crate::handlers::naming::{Inquiry, Naming};

/// The pause between two questions to the other broker groups.
const INTERVAL: Duration = Duration::from_secs(10);
/// A start outlasts the long poll of its pull, and the commit that may follow it.
const LIFETIME: Duration = Duration::from_secs(30);
/// The most queues with a start. The readers of further ones start at the first message.
const STARTS_MAX: usize = 16 * 1024;

/// A topic, a consumer group and a queue.
type Key = (String, String, i32);

struct Start {
    commit: CommitOffsetRequest,
    caller: Caller,
    pulled_at: Instant,
}

pub(super) struct TentativeStarts {
    naming: Arc<Naming>,
    offsets: Arc<PullOffsets>,
    /// A task asks about these starts as long as there is one.
    starts: Mutex<BTreeMap<Key, Start>>,
}

impl TentativeStarts {
    pub(super) fn new(naming: Arc<Naming>, offsets: Arc<PullOffsets>) -> Arc<Self> {
        Arc::new(TentativeStarts {
            naming,
            offsets,
            starts: Mutex::default(),
        })
    }

    /// Notes the start of a pull. The lowest start of a queue counts.
    pub(super) fn note(self: &Arc<Self>, mut commit: CommitOffsetRequest, caller: Caller) {
        let key = (commit.topic.clone(), commit.group.clone(), commit.queue);
        let mut starts = self.starts.lock();
        if starts.is_empty() {
            let tasks = &self.naming.routing.tasks;
            tasks.spawn_finite("confirm starts", self.clone().confirm());
        }
        match starts.get(&key) {
            Some(earlier) => commit.offset = commit.offset.min(earlier.commit.offset),
            None if starts.len() >= STARTS_MAX => return,
            None => {}
        }
        let pulled_at = Instant::now();
        let start = Start {
            commit,
            caller,
            pulled_at,
        };
        starts.insert(key, start);
    }

    async fn confirm(self: Arc<Self>) {
        loop {
            sleep(INTERVAL).await;
            let (asked_at, mut inquiry) = (Instant::now(), Inquiry::default());
            let mut readers = BTreeMap::new();
            if !inquiry.groups(&self.naming).await.is_empty() {
                let topics =
                    BTreeSet::from_iter(self.starts.lock().keys().map(|key| key.0.clone()));
                for topic in topics {
                    let (found, _) = inquiry.readers(&self.naming, &topic).await;
                    readers.insert(topic, found);
                }
            }
            let mut starts = self.starts.lock();
            starts.retain(|(topic, group, queue), start| {
                let stored = self.naming.store.consumer_offset(group, topic, *queue);
                if stored.is_none() && readers.get(topic).is_some_and(|it| it.contains(group)) {
                    self.offsets
                        .commit_first(start.commit.clone(), start.caller);
                }
                stored.is_none() && asked_at < start.pulled_at + LIFETIME
            });
            if starts.is_empty() {
                return;
            }
        }
    }
}

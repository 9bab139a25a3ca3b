//! Decides whether a push consumer has received a response, and renews its messages if it has.
//!
//! The protocol does not confirm a delivery. Neither does the transport: a client that has stalled
//! reads the whole response, and then discards it because its deadline has passed. However, a push
//! consumer runs one loop of polls for each assignment. It polls again immediately after a
//! response, unless that response has filled its cache, and within a second after a failure. The
//! next poll, or its absence, is therefore the evidence. A client that cancels the call also polls
//! again, so a cancellation overrides that evidence.
//!
//! While the evidence is incomplete, each sign of life extends the invisible time by seconds. A
//! doubt ends the renewal, which can cause a duplicate but never a loss.

use std::sync::Arc;
use std::time::Duration;

use quorumlog_api::{ClientRequest, QueueAck, RenewRequest};
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::time::{Instant, sleep_until};

use crate::server::grpc::call::Call;
use crate::server::grpc::connection::WatchedStream;
use crate::server::grpc::framing::Use;
use crate::server::grpc::libraries::FailedPoll;
use crate::server::grpc::session::polls::{Poll, PollAttempt};

/// The invisible time of a message until it is renewed. Heartbeats arrive every 10 s.
pub(super) const UNRENEWED: Duration = Duration::from_secs(15);
/// The invisible time while the evidence is incomplete. It is extended when half of it is left.
const UNDECIDED: Duration = Duration::from_secs(20);
/// The invisible time of a received message (`renewMaxTimeMillis` of RocketMQ's proxy).
const RECEIVED: Duration = Duration::from_secs(3 * 3600);
/// The same for an unknown library. It doubles with each retry, so a slow consumer finishes too.
const PROBABLY_RECEIVED: Duration = Duration::from_secs(300);
/// The time before the first renewal. Most messages are acknowledged by then.
const RENEWAL_DELAY: Duration = Duration::from_secs(2);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The assumed limit on the transit time of a poll, by which the client's deadline is earlier.
const TRANSIT_MAX: Duration = Duration::from_secs(1);
/// The time within which a running consumer repeats a poll that has failed.
const REPEATS_WITHIN: Duration = Duration::from_secs(3);
const TASK_BYTES: usize = 2048;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DeliveryVerdict {
    Received,
    Doubtful,
    Undecided,
}

/// The observations about one response.
struct Evidence {
    failed_poll: FailedPoll,
    attempt_id: Option<u64>,
    responded: Instant,
    deadline: Instant,
    next_poll: Option<PollAttempt>,
    /// The time between the first and the latest call that have arrived after the deadline.
    running_after_deadline: Duration,
}

impl Evidence {
    fn verdict(&self) -> DeliveryVerdict {
        let Some(next) = self.next_poll else {
            // Only a full cache keeps a running consumer from polling.
            return match self.running_after_deadline >= REPEATS_WITHIN {
                true => DeliveryVerdict::Received,
                false => DeliveryVerdict::Undecided,
            };
        };
        let has_id = self.attempt_id.is_some();
        let is_abandoned = next.arrived < self.responded || (has_id && next.id == self.attempt_id);
        let reveals_timeout = has_id && self.failed_poll == FailedPoll::SameAttempt;
        // Fault injection: takes a poll that follows a timeout as a receipt.
        let is_in_time = next.arrived + TRANSIT_MAX < self.deadline
            || sabotage::on(Sabotage::LostResponseRenewed);
        match !is_abandoned && (reveals_timeout || is_in_time) {
            true => DeliveryVerdict::Received,
            false => DeliveryVerdict::Doubtful,
        }
    }
}

/// Returns the invisible time of received messages.
fn renewal_time(failed_poll: FailedPoll, retries: i32) -> Duration {
    match failed_poll {
        FailedPoll::Unknown => RECEIVED.min(PROBABLY_RECEIVED * (1 << retries.clamp(0, 16))),
        FailedPoll::SameAttempt | FailedPoll::NewAttempt => RECEIVED,
    }
}

/// The renewal of the messages of one response.
pub(super) struct Renewal {
    pub stream: WatchedStream,
    pub poll: Arc<Poll>,
    /// The time at which the client stops waiting for the response, at the latest.
    pub deadline: Instant,
    pub messages: Vec<QueueAck>,
    /// The highest retry count of the messages.
    pub retries: i32,
}

impl Renewal {
    /// Runs until the verdict is final, the invisible time ends, or the connection closes.
    pub async fn run(self, call: Arc<Call>, responded: Instant) {
        let (connection, failed_poll) = (&call.connection, call.library().failed_poll);
        let _counted = connection.memory.charge(Use::Request, TASK_BYTES);
        let (mut visible, mut due) = (responded + UNRENEWED, responded + RENEWAL_DELAY);
        let (mut extended, mut first_late_call) = (due, None);
        while due < visible {
            // The call may be the next poll itself, which is decoded during the pause.
            let last_call = connection.last_call();
            first_late_call = first_late_call.or((last_call > self.deadline).then_some(last_call));
            tokio::select! {
                biased;
                () = connection.draining() => return,
                () = sleep_until(due) => {}
            }
            if self.stream.is_cancelled() {
                return;
            }
            let evidence = Evidence {
                failed_poll,
                attempt_id: self.poll.attempt.id,
                responded,
                deadline: self.deadline,
                next_poll: self.poll.next.get().copied(),
                running_after_deadline: last_call - first_late_call.unwrap_or(last_call),
            };
            let now = Instant::now();
            match evidence.verdict() {
                DeliveryVerdict::Doubtful => return,
                DeliveryVerdict::Received => {
                    if self
                        .renew(&call, renewal_time(failed_poll, self.retries))
                        .await
                    {
                        return;
                    }
                }
                DeliveryVerdict::Undecided => {
                    let is_due =
                        connection.last_call() >= extended && visible - now <= UNDECIDED / 2;
                    if is_due && self.renew(&call, UNDECIDED).await {
                        (extended, visible) = (now, now + UNDECIDED);
                    }
                }
            }
            due = Instant::now() + CHECK_INTERVAL;
        }
    }

    /// Sets the invisible time. Returns `false` if the request should be repeated.
    async fn renew(&self, call: &Call, time: Duration) -> bool {
        let request = RenewRequest {
            messages: self.messages.clone(),
            invisible_ms: time.as_millis() as u32,
        };
        let outcome = call.request(ClientRequest::Renew(request)).await;
        outcome
            .err()
            .is_none_or(|refusal| refusal.cause().is_some())
    }
}

#[cfg(test)]
mod tests {
    use super::DeliveryVerdict::{Doubtful, Received, Undecided};
    use super::FailedPoll::{NewAttempt, SameAttempt, Unknown};
    use super::*;

    #[test]
    fn the_next_poll_or_its_absence_decides() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        // The response is sent at 10 s, and the deadline is at 23 s.
        for (failed_poll, attempt_id, next, running, expected) in [
            (NewAttempt, Some(1), Some((10, Some(2))), 0, Received),
            (NewAttempt, Some(1), Some((21, Some(2))), 0, Received),
            (NewAttempt, Some(1), Some((22, Some(2))), 0, Doubtful),
            (NewAttempt, Some(1), Some((30, Some(2))), 9, Doubtful),
            (NewAttempt, Some(1), None, 2, Undecided),
            (NewAttempt, Some(1), None, 3, Received),
            (SameAttempt, Some(1), Some((9, Some(2))), 0, Doubtful),
            (SameAttempt, Some(1), Some((11, Some(1))), 0, Doubtful),
            (SameAttempt, Some(1), Some((30, Some(2))), 0, Received),
            (SameAttempt, None, Some((30, None)), 0, Doubtful),
            (Unknown, None, Some((11, None)), 0, Received),
            (Unknown, Some(1), Some((30, Some(2))), 0, Doubtful),
        ] {
            let evidence = Evidence {
                failed_poll,
                attempt_id,
                responded: at(10),
                deadline: at(23),
                next_poll: next.map(|(seconds, id)| PollAttempt {
                    arrived: at(seconds),
                    id,
                }),
                running_after_deadline: Duration::from_secs(running),
            };
            assert_eq!(evidence.verdict(), expected, "{failed_poll:?} {next:?}");
        }
    }

    #[test]
    fn an_unknown_library_gets_more_time_with_each_retry() {
        let minutes = |retries| renewal_time(Unknown, retries).as_secs() / 60;
        assert_eq!([-1, 0, 1, 5, i32::MAX].map(minutes), [5, 5, 10, 160, 180]);
        assert_eq!(renewal_time(NewAttempt, 0), RECEIVED);
    }
}

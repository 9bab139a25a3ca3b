//! Counters of the results that producers receive for their sends.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use quorumlog_api::{AckStatus, Cause, ClientResponse, Failure, Outcome};
use quorumlog_client::status::FailedSends;
use tokio::time::Instant;

const EXAMPLE_CHARS_MAX: usize = 300;

/// The result of a send, with the cause of a failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SendResult {
    Ok,
    TooFewReplicas,
    DiskFull,
    Busy,
    Invalid,
    Unknown,
    NoSlave,
    SlaveTimeout,
}

/// Each result with its send status and its reason, in the order of the variants.
#[rustfmt::skip]
const RESULTS: [(SendResult, &str, &str); 8] = [
    (SendResult::Ok, "SEND_OK", ""),
    (SendResult::TooFewReplicas, "REFUSED", "in_sync_replicas_not_enough"),
    (SendResult::DiskFull, "OTHER", "disk_full"),
    (SendResult::Busy, "OTHER", "busy"),
    (SendResult::Invalid, "OTHER", "invalid"),
    (SendResult::Unknown, "UNKNOWN", "unknown"),
    (SendResult::NoSlave, "SLAVE_NOT_AVAILABLE", "slave_not_available"),
    (SendResult::SlaveTimeout, "FLUSH_SLAVE_TIMEOUT", "flush_slave_timeout"),
];

impl SendResult {
    fn of(outcome: &Outcome) -> SendResult {
        match outcome {
            Ok(ClientResponse::Send(sent)) => match sent.status {
                AckStatus::Replicated => SendResult::Ok,
                AckStatus::NoSlave => SendResult::NoSlave,
                AckStatus::SlaveTimeout => SendResult::SlaveTimeout,
            },
            Ok(_) => SendResult::Ok,
            Err(Failure::NoQuorum(_) | Failure::NotLeader { .. }) => SendResult::TooFewReplicas,
            Err(
                Failure::DiskFull { .. }
                | Failure::ReplicasFull
                | Failure::WitnessFull
                | Failure::Held { .. },
            ) => SendResult::DiskFull,
            Err(Failure::Busy(_) | Failure::Unavailable(_) | Failure::CatchingUp(_)) => {
                SendResult::Busy
            }
            Err(Failure::Invalid { .. } | Failure::NotHere(_) | Failure::TooLarge { .. }) => {
                SendResult::Invalid
            }
            Err(Failure::Unknown(_)) => SendResult::Unknown,
        }
    }

    /// Returns whether a message with this result can be delivered although its send failed.
    fn may_be_stored(self) -> bool {
        matches!(
            self,
            SendResult::Unknown | SendResult::NoSlave | SendResult::SlaveTimeout
        )
    }
}

/// The results of the sends that arrived on this node's client connections. A batch is one send.
#[derive(Default)]
pub(crate) struct SendResults {
    counts: [AtomicU64; RESULTS.len()],
    examples: [Mutex<Option<(Instant, String)>>; RESULTS.len()],
}

impl SendResults {
    /// Counts the outcome of one send.
    pub fn count(&self, outcome: &Outcome) {
        let result = SendResult::of(outcome);
        self.counts[result as usize].fetch_add(1, Ordering::Relaxed);
        // Skip the update under contention, because any recent example will do.
        if result != SendResult::Ok
            && let Some(mut example) = self.examples[result as usize].try_lock()
        {
            let why = match outcome {
                Ok(_) => "stored, but too few replicas confirmed the message".to_string(),
                // The reason names a user and a topic that the reader of the status may not see.
                Err(refusal) if refusal.cause() == Some(Cause::Denied) => {
                    "access was denied; see the audit log".to_string()
                }
                Err(refusal) => {
                    String::from_iter(refusal.to_string().chars().take(EXAMPLE_CHARS_MAX))
                }
            };
            *example = Some((Instant::now(), why));
        }
    }

    /// Returns the number of sends for every send status, such as `SEND_OK`.
    pub fn by_status(&self) -> BTreeMap<&'static str, u64> {
        let mut counts = BTreeMap::new();
        for (result, status, _) in RESULTS {
            *counts.entry(status).or_default() += self.get(result);
        }
        counts
    }

    /// Returns the sends that did not return `SEND_OK`, with one element for every reason.
    pub fn failures(&self) -> Vec<FailedSends> {
        let failures = RESULTS
            .iter()
            .filter(|(result, ..)| *result != SendResult::Ok);
        failures
            .map(|&(result, _, reason)| {
                let (when, why) = self.examples[result as usize].lock().clone().unzip();
                FailedSends {
                    reason: reason.to_string(),
                    may_be_stored: result.may_be_stored(),
                    count: self.get(result),
                    why,
                    age_ms: when.map(|when| when.elapsed().as_millis() as u64),
                }
            })
            .collect()
    }

    fn get(&self, result: SendResult) -> u64 {
        self.counts[result as usize].load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, SocketAddrV4};

    use quorumlog_api::{Cause, SendResponse};

    use super::*;

    fn stored(status: AckStatus) -> Outcome {
        Ok(ClientResponse::Send(SendResponse {
            status,
            store_host: SocketAddrV4::new(Ipv4Addr::LOCALHOST, 1),
            positions: vec![0],
            queue: 0,
            queue_offset: 0,
            recall_handle: None,
            unique_key: None,
        }))
    }

    #[test]
    fn every_result_other_than_send_ok_is_one_failure() {
        let no_slave = stored(AckStatus::NoSlave);
        let timeout = stored(AckStatus::SlaveTimeout);
        let no_leader = Err(Failure::NotLeader { leader: None });
        #[rustfmt::skip]
        let table = [
            (stored(AckStatus::Replicated), "SEND_OK", None),
            (no_slave, "SLAVE_NOT_AVAILABLE", Some(("slave_not_available", true))),
            (timeout, "FLUSH_SLAVE_TIMEOUT", Some(("flush_slave_timeout", true))),
            (Err(Failure::Unknown("x".into())), "UNKNOWN", Some(("unknown", true))),
            (no_leader, "REFUSED", Some(("in_sync_replicas_not_enough", false))),
            (Err(Failure::ReplicasFull), "OTHER", Some(("disk_full", false))),
            (Err(Failure::Busy("x".into())), "OTHER", Some(("busy", false))),
            (Err(Cause::Forbidden.refusal("x")), "OTHER", Some(("invalid", false))),
        ];
        for (outcome, status, failure) in table {
            let results = SendResults::default();
            results.count(&outcome);
            let counted = results.by_status().into_iter().filter(|(_, n)| *n > 0);
            assert_eq!(Vec::from_iter(counted), [(status, 1)]);
            let failures = results.failures();
            let failed = failures.iter().filter(|failed| failed.count > 0);
            let failed = failed.map(|failed| (failed.reason.as_str(), failed.may_be_stored));
            assert_eq!(Vec::from_iter(failed), Vec::from_iter(failure));
        }
    }
}

//! The acknowledgement policy: on how many replicas a message must be before its sender hears that it is stored.
//!
//! The log gives every message a majority first. Whatever a policy asks for comes on top of that.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use chrono::DateTime;
use futures_util::StreamExt;
use parking_lot::Mutex;
use quorumlog_raft::{EntryId, Group, InSync, NodeId, NodeName, Role};
use tokio::time::{Instant, sleep, sleep_until};

use crate::api::{AckStatus, Refusal};
use crate::config::{AckPolicy, Copies};

/// For how long the replicas in sync count as they were last seen.
const LOOK_AGAIN: Duration = Duration::from_millis(1);
/// How often changes are looked for that come without a message: a replica that falls silent.
const WATCH_EVERY: Duration = Duration::from_millis(100);
/// Changes of the replicas in sync that are remembered.
const CHANGES_MAX: usize = 8;

/// What the policy asks for now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequiredAcks {
    /// So many replicas, the leader included.
    Copies(usize),
    AllInSync,
    /// Too few are in sync: nothing is written.
    Refuse,
}

/// What must have a message that waits for replicas (`WAIT`), while so many are in sync, the leader included.
pub fn required_acks(
    copies: Copies,
    in_sync_min: usize,
    in_sync: usize,
    waits: bool,
) -> RequiredAcks {
    match copies {
        _ if !waits => RequiredAcks::Copies(1),
        _ if in_sync < in_sync_min => RequiredAcks::Refuse,
        Copies::Exactly(copies) => RequiredAcks::Copies(copies),
        Copies::AtMost(copies) => RequiredAcks::Copies(copies.min(in_sync).max(in_sync_min)),
        Copies::AllInSync => RequiredAcks::AllInSync,
    }
}

/// Keeps the policy of this node's group.
pub struct Acks {
    group: Group,
    policy: AckPolicy,
    seen: Mutex<Seen>,
}

/// The replicas in sync when they were last looked at.
struct Seen {
    at: Instant,
    in_sync: BTreeSet<NodeId>,
    /// Since when there have been too few.
    too_few_since: Option<Instant>,
    /// In words, the oldest first.
    changes: VecDeque<String>,
}

impl Acks {
    pub fn new(group: Group, policy: AckPolicy) -> Acks {
        let seen = Seen {
            at: Instant::now() - LOOK_AGAIN,
            in_sync: BTreeSet::new(),
            too_few_since: None,
            changes: VecDeque::new(),
        };
        Acks {
            group,
            policy,
            seen: Mutex::new(seen),
        }
    }

    /// Of the group's members. Every committed message is on so many, and without them nothing is written.
    fn majority(&self) -> usize {
        self.group.view().borrow().voters.len() / 2 + 1
    }

    fn required(&self, in_sync: usize) -> RequiredAcks {
        let AckPolicy {
            copies,
            in_sync_min,
            ..
        } = self.policy;
        match required_acks(copies, in_sync_min, in_sync, true) {
            RequiredAcks::Refuse if in_sync_min <= self.majority() => {
                RequiredAcks::Copies(in_sync_min)
            }
            required => required,
        }
    }

    /// The leader's replicas in sync, itself included; none on other nodes.
    pub fn in_sync(&self) -> BTreeSet<NodeId> {
        self.look(|seen| seen.in_sync.clone())
    }

    fn look<T>(&self, then: impl FnOnce(&Seen) -> T) -> T {
        let mut seen = self.seen.lock();
        let now = Instant::now();
        if now >= seen.at + LOOK_AGAIN {
            seen.at = now;
            seen.in_sync = self.group.in_sync(&InSync {
                behind_max: self.policy.behind_max,
                unreachable_after: self.policy.silent_max,
            });
            // A leader is in sync with itself; on other nodes there is nothing to look at.
            let leads = !seen.in_sync.is_empty();
            let too_few = leads && self.required(seen.in_sync.len()) == RequiredAcks::Refuse;
            seen.too_few_since = if too_few {
                seen.too_few_since.or(Some(now))
            } else {
                None
            };
        }
        then(&seen)
    }

    /// Whether a message may be written that waits for replicas. The refusal says since when not.
    pub fn check(&self) -> Result<(), (Refusal, Duration)> {
        if !self.policy.is_asked_for {
            return Ok(());
        }
        let least = self.policy.in_sync_min;
        self.look(|seen| match seen.too_few_since {
            None => Ok(()),
            Some(since) => {
                let there: Vec<String> = names(&seen.in_sync);
                let why = format!(
                    "{} of {least} replicas are in sync ({})",
                    there.len(),
                    there.join(", ")
                );
                Err((Refusal::NoQuorum(why), since.elapsed()))
            }
        })
    }

    /// How long a committed message waits for more replicas at most.
    pub fn wait(&self) -> Duration {
        self.policy.wait
    }

    /// Waits until as many replicas have an entry as the policy asks for, at most until `deadline`.
    pub async fn confirm(&self, entry: EntryId, deadline: Instant) -> AckStatus {
        let mut copies = self.group.copies(entry);
        let mut have = BTreeSet::new();
        loop {
            let in_sync = self.in_sync();
            // Whoever has it counts, also when this node leads no more and knows nothing of the others.
            match self.required(in_sync.len().max(have.len())) {
                RequiredAcks::Copies(copies) if copies <= have.len().max(self.majority()) => {
                    return AckStatus::Replicated;
                }
                RequiredAcks::AllInSync if in_sync.is_subset(&have) && !in_sync.is_empty() => {
                    return AckStatus::Replicated;
                }
                RequiredAcks::Copies(copies) if in_sync.len() >= copies => {}
                RequiredAcks::AllInSync if !in_sync.is_empty() => {}
                RequiredAcks::AllInSync | RequiredAcks::Copies(_) | RequiredAcks::Refuse => {
                    return AckStatus::NoSlave;
                }
            }
            let now = Instant::now();
            if now >= deadline {
                return AckStatus::SlaveTimeout;
            }
            tokio::select! {
                Some(node) = copies.next() => { have.insert(node); }
                () = sleep_until(deadline.min(now + WATCH_EVERY)) => {}
            }
        }
    }

    /// Tells the operator of every change of the replicas in sync. Runs until the process ends.
    pub async fn watch(self: Arc<Self>) {
        let mut view = self.group.view();
        let mut last = BTreeSet::new();
        loop {
            // Other nodes have nothing to look at.
            if view.borrow().role != Role::Leader {
                last.clear();
            }
            let leads = view.wait_for(|view| view.role == Role::Leader);
            if leads.await.is_err() {
                return;
            }
            sleep(WATCH_EVERY).await;
            let now = self.in_sync();
            if now != last && !now.is_empty() {
                self.tell(&now);
            }
            last = now;
        }
    }

    /// The last changes of the replicas in sync while this process led, the oldest first.
    pub fn changes(&self) -> Vec<String> {
        self.look(|seen| seen.changes.iter().cloned().collect())
    }

    fn tell(&self, now: &BTreeSet<NodeId>) {
        let majority = self.majority();
        let writes = match self.required(now.len()) {
            _ if now.len() < majority => "refused".to_string(),
            RequiredAcks::Refuse => "refused".to_string(),
            RequiredAcks::AllInSync => format!("acknowledged by {}", now.len()),
            RequiredAcks::Copies(copies) if copies.max(majority) > now.len() => {
                "stored, and answered with SLAVE_NOT_AVAILABLE".to_string()
            }
            RequiredAcks::Copies(copies) => format!("acknowledged by {}", copies.max(majority)),
        };
        let members = self.group.view().borrow().members.clone();
        let gone = members.into_iter().filter(|node| !now.contains(node));
        let gone: Vec<String> = gone
            .map(|node| format!("{} ({})", NodeName(node), self.why_gone(node)))
            .collect();
        let (there, gone) = (
            names(now).join(" "),
            if gone.is_empty() {
                "none".to_string()
            } else {
                gone.join(" ")
            },
        );
        tracing::info!(in_sync = %there, %gone, %writes, "replicas in sync");
        let at =
            DateTime::from_timestamp_millis(self.group.env().clock.wall_ms()).unwrap_or_default();
        let mut seen = self.seen.lock();
        if seen.changes.len() == CHANGES_MAX {
            seen.changes.pop_front();
        }
        seen.changes.push_back(format!(
            "{} in sync: {there}, gone: {gone}, writes: {writes}",
            at.format("%F %TZ")
        ));
    }

    fn why_gone(&self, node: NodeId) -> String {
        match self.group.lag(node) {
            _ if self
                .group
                .unreachable_peers(Duration::from_nanos(1))
                .contains(&node) =>
            {
                "not connected".to_string()
            }
            lag if lag >= self.policy.behind_max => format!("{lag} bytes behind"),
            _ => "does not answer".to_string(),
        }
    }
}

fn names(nodes: impl IntoIterator<Item = impl std::borrow::Borrow<NodeId>>) -> Vec<String> {
    let name = |node: &NodeId| NodeName(*node).to_string();
    nodes.into_iter().map(|node| name(node.borrow())).collect()
}

#[cfg(test)]
mod tests;

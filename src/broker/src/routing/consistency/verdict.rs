//! Decides which kinds of request a node can serve. Pure functions, without I/O.
//!
//! The probes, the router, the name server and the logins all use this verdict. The node also
//! announces it to its peers, whose routes follow it.

use quorumlog_api::{self as api, reasons};
use quorumlog_raft::Refusal;
use quorumlog_raft::group::Progress;
use quorumlog_runtime::sabotage::{self, Sabotage};

use crate::routing::endpoint::authorizer::Knowledge;

/// The inputs of a [`ServingVerdict`].
#[derive(Clone, Copy, Debug)]
pub(in crate::routing) struct Facts {
    pub progress: Progress,
    /// The reason why the group continues without this node, if it does.
    pub left_behind: Option<Reason>,
    /// Whether the node has caught up with a leader at least once since its start.
    pub has_replayed: bool,
    /// Whether the node has started so recently that it still expects a leader.
    pub is_starting: bool,
    /// Whether the node has lost the majority or its master, and knows of no working leader.
    pub is_leaderless: bool,
    /// Whether a responding data node has committed entries that this node has not applied.
    pub has_newer_peer: bool,
    /// Whether the node knows that its log lacks old committed entries.
    pub has_incomplete_log: bool,
    /// Whether the node's writes reach a leader.
    pub has_write_stream: bool,
    /// Whether the node verifies logins, or needs none.
    pub has_users: bool,
    pub is_remote: bool,
    /// For a remote replica: whether a working leader has a connection to it.
    pub is_leader_calling: bool,
    /// Whether the node has applied all writes that precede the current leader.
    pub is_ready: bool,
    /// Whether no election can end the lack of a leader. See `Routing::has_no_master`.
    pub has_no_master: bool,
    /// `slaveReadEnable`.
    pub slave_read: bool,
}

/// The reason why a node does not serve a kind of request. The message follows the node's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.coded())]
pub(crate) enum Reason {
    Starting,
    Behind,
    Forked,
    Bypassed,
    DiskFull,
    NoLeader,
    NoUsers,
}

impl Reason {
    pub fn coded(self) -> api::Reason {
        match self {
            Reason::Starting => reasons::node_starting(),
            Reason::Behind => reasons::node_behind(),
            Reason::Forked => reasons::node_forked(),
            Reason::Bypassed => reasons::node_bypassed(),
            Reason::DiskFull => reasons::node_full(),
            Reason::NoLeader => reasons::node_without_leader(),
            Reason::NoUsers => reasons::node_without_users(),
        }
    }
}

/// The kinds of request that a node can serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ServingVerdict {
    /// Whether clients should send their writes to this node. A node still forwards the writes
    /// that it receives despite an error.
    pub writes: Result<(), Reason>,
    /// How far the node can trust its copy of the users.
    pub logins: Knowledge,
    /// Whether the node may read messages and settings from its own state.
    pub local_reads: Result<(), Reason>,
    /// Whether the name server may compute routes from the node's own state.
    pub routes: Result<(), Reason>,
    /// Whether the node is a remote replica that serves consumers from its log, however old it is.
    pub serves_site: bool,
    /// Whether local reads are permitted, and include all that the node served before its start.
    pub stale_reads: bool,
    /// Whether the node serves pulls without a lease, once it has reached the monotonic read index.
    pub follower_pulls: bool,
    /// The result of [`has_caught_up`].
    pub has_caught_up: bool,
    /// Whether the node serves pulls however old its state is.
    serves_any_age: bool,
    /// Whether the node is a remote replica in its first catch-up. Its log may still be empty.
    is_filling: bool,
}

/// Whether this node's state is current enough to report that a queue has no new message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Freshness {
    /// This node is the leader with a valid lease, a follower that serves reads and has reached the
    /// monotonic read index, a slave without a master, or a remote replica that serves its site.
    Current,
    /// This node is a leader that is new or whose lease has lapsed, or a follower that serves reads
    /// but is behind the monotonic read index.
    Uncertain,
    /// This node is not the leader and does not serve follower reads.
    NotServing,
}

impl ServingVerdict {
    /// Returns the freshness of a node that cannot read under a lease because of `refusal`.
    pub fn freshness(&self, refusal: &Refusal, has_read_index: bool) -> Freshness {
        match refusal {
            _ if self.serves_any_age => Freshness::Current,
            Refusal::NoLease { .. } | Refusal::NotReady => Freshness::Uncertain,
            _ if !self.follower_pulls => Freshness::NotServing,
            _ if has_read_index => Freshness::Current,
            _ => Freshness::Uncertain,
        }
    }

    /// Returns whether the probe for reads may rely on the node's own state.
    pub fn serves_reads(&self, freshness: Freshness, leads: bool) -> bool {
        (freshness == Freshness::Current && !self.is_filling) || (leads && self.follower_pulls)
    }
}

/// Returns whether a member passes the probe for replicas. This is the only part of the verdict
/// that a witness has. The arguments are those of [`Facts`].
pub(crate) fn has_caught_up(is_ready: bool, progress: Progress, is_remote: bool) -> bool {
    is_ready && (progress == Progress::Current || is_remote)
}

/// The quality of a state that a node may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Usable {
    Current,
    /// No leader confirms the state. Clients still need it to receive the reason for a refusal.
    LastKnown,
}

impl Facts {
    pub fn verdict(&self) -> ServingVerdict {
        let reads_locally = self.local_reads().is_ok();
        ServingVerdict {
            writes: self.writes(),
            logins: self.logins(),
            local_reads: self.local_reads(),
            routes: self.routes(),
            serves_site: self.serves_site(),
            stale_reads: reads_locally && self.has_replayed,
            follower_pulls: reads_locally && self.slave_read,
            has_caught_up: has_caught_up(self.is_ready, self.progress, self.is_remote),
            serves_any_age: self.has_no_master || self.serves_site(),
            is_filling: self.serves_site() && !reads_locally && !self.has_replayed,
        }
    }

    fn serves_site(&self) -> bool {
        match self.left_behind {
            _ if !self.is_remote => false,
            None => true,
            // On a slow link, the leader seems unreachable while one batch is in transit.
            Some(Reason::Bypassed) if self.is_leader_calling => true,
            // This log does not grow, so the leader serves the consumers while it is reachable.
            Some(Reason::Bypassed | Reason::DiskFull) => !self.has_write_stream,
            Some(_) => false,
        }
    }

    fn state(&self) -> Result<Usable, Reason> {
        if let Some(reason) = self.left_behind {
            return Err(reason);
        }
        match (self.progress, self.has_replayed) {
            _ if self.is_leaderless => Ok(Usable::LastKnown),
            (Progress::Current, true) => Ok(Usable::Current),
            // A remote replica is expected to lag, and its site has no other node.
            (Progress::Behind, true) if self.is_remote => Ok(Usable::Current),
            // Fault injection: ignores the age of the state.
            (Progress::Behind, _) if sabotage::on(Sabotage::ReadyWhileBehind) => {
                Ok(Usable::Current)
            }
            (Progress::Behind, _) => Err(Reason::Behind),
            // A refill can stop for lack of a leader. Its state has the users of the past.
            (_, false) if self.has_newer_peer => Err(Reason::Behind),
            (_, false) if self.is_starting => Err(Reason::Starting),
            _ => Ok(Usable::LastKnown),
        }
    }

    fn writes(&self) -> Result<(), Reason> {
        match self.state() {
            Err(reason) => Err(reason),
            Ok(_) if !self.has_replayed => Err(Reason::Starting),
            Ok(Usable::LastKnown) => Err(Reason::NoLeader),
            Ok(_) if !self.has_write_stream => Err(Reason::NoLeader),
            Ok(_) if !self.has_users => Err(Reason::NoUsers),
            Ok(Usable::Current) => Ok(()),
        }
    }

    fn logins(&self) -> Knowledge {
        match self.state() {
            Ok(Usable::Current) if self.progress == Progress::Current => Knowledge::Current,
            // A partial replay would revive the users and the passwords of the past.
            Err(_) if !self.has_replayed && !self.is_leaderless => Knowledge::Loading,
            // No leader checks this node's requests, and the missing entries may delete a user. A
            // remote replica is expected to lag.
            Ok(Usable::LastKnown)
                if self.has_incomplete_log && !(self.is_remote && self.has_replayed) =>
            {
                Knowledge::Loading
            }
            _ => Knowledge::LastKnown,
        }
    }

    fn local_reads(&self) -> Result<(), Reason> {
        self.state()?;
        // A leader works, but has not confirmed this log. A slave's log can have a divergent tail.
        if !self.has_replayed && !self.is_leaderless && self.progress != Progress::Unknown {
            return Err(Reason::Starting);
        }
        Ok(())
    }

    fn routes(&self) -> Result<(), Reason> {
        match self.state() {
            // A route of another node would send the clients to the main site.
            _ if self.serves_site() => Ok(()),
            // Fault injection: computes routes from an old state.
            Err(Reason::Behind) if sabotage::on(Sabotage::RoutesWhileBehind) => Ok(()),
            Ok(Usable::LastKnown) if self.has_newer_peer => Err(Reason::Behind),
            state => state.map(drop),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the facts of a healthy follower, with the differences that `words` name.
    fn facts(words: &str) -> Facts {
        let has = |word| words.split(' ').any(|other| other == word);
        Facts {
            progress: match (has("behind"), has("unknown")) {
                (true, _) => Progress::Behind,
                (_, true) => Progress::Unknown,
                _ => Progress::Current,
            },
            left_behind: has("bypassed").then_some(Reason::Bypassed),
            has_replayed: !has("replaying"),
            is_starting: has("starting"),
            is_leaderless: has("leaderless"),
            has_newer_peer: has("newer-peer"),
            has_incomplete_log: has("incomplete"),
            has_write_stream: !has("no-stream"),
            has_users: !has("no-users"),
            is_remote: has("remote"),
            is_leader_calling: has("called"),
            is_ready: !has("replaying"),
            has_no_master: has("no-master"),
            slave_read: has("slave-read"),
        }
    }

    #[test]
    fn a_remote_replica_serves_its_site_unless_it_is_forked_or_can_only_forward() {
        for (words, left_behind, expected) in [
            ("leaderless", None, false),
            ("remote", None, true),
            ("remote behind replaying", None, true),
            ("remote unknown leaderless no-stream", None, true),
            ("remote", Some(Reason::Bypassed), false),
            ("remote no-stream", Some(Reason::Bypassed), true),
            ("remote called", Some(Reason::Bypassed), true),
            ("remote called", Some(Reason::DiskFull), false),
            ("remote", Some(Reason::DiskFull), false),
            ("remote no-stream", Some(Reason::DiskFull), true),
            ("remote no-stream", Some(Reason::Forked), false),
        ] {
            let facts = Facts {
                left_behind,
                ..facts(words)
            };
            assert_eq!(facts.verdict().serves_site, expected, "{facts:?}");
        }
    }

    #[test]
    fn pulls_and_probes_follow_from_the_same_facts() {
        use Freshness::*;
        // The last two columns are the probes for reads and for replicas.
        for (words, expected) in [
            ("", (NotServing, false, true)),
            ("slave-read", (Current, true, true)),
            ("slave-read trails", (Uncertain, false, true)),
            ("slave-read behind", (NotServing, false, false)),
            ("slave-read bypassed", (NotServing, false, true)),
            ("slave-read leaderless unknown", (Current, true, false)),
            ("no-master trails unknown", (Current, true, false)),
            ("leads", (Uncertain, false, true)),
            ("leads slave-read", (Uncertain, true, true)),
            ("remote behind", (Current, true, true)),
            ("remote behind replaying", (Current, false, false)),
        ] {
            let leads = words.contains("leads");
            let refusal = match leads {
                true => Refusal::NotReady,
                false => Refusal::NotLeader { leader: None },
            };
            let verdict = facts(words).verdict();
            let freshness = verdict.freshness(&refusal, !words.contains("trails"));
            let reads = verdict.serves_reads(freshness, leads);
            assert_eq!(
                (freshness, reads, verdict.has_caught_up),
                expected,
                "{words}"
            );
        }
    }

    #[test]
    fn each_kind_of_request_follows_from_the_same_facts() {
        // The verdict lists writes, logins, local reads and routes.
        for (words, expected) in [
            ("", "ok Current ok ok"),
            ("starting newer-peer", "ok Current ok ok"),
            ("no-stream", "NoLeader Current ok ok"),
            ("no-users", "NoUsers Current ok ok"),
            ("behind", "Behind LastKnown Behind Behind"),
            ("behind replaying", "Behind Loading Behind Behind"),
            ("behind replaying leaderless", "Starting LastKnown ok ok"),
            ("bypassed", "Bypassed LastKnown Bypassed Bypassed"),
            ("leaderless", "NoLeader LastKnown ok ok"),
            ("leaderless incomplete", "NoLeader Loading ok ok"),
            ("unknown replaying incomplete", "Starting Loading ok ok"),
            ("behind incomplete", "Behind LastKnown Behind Behind"),
            ("remote leaderless incomplete", "NoLeader LastKnown ok ok"),
            ("unknown", "NoLeader LastKnown ok ok"),
            ("unknown newer-peer", "NoLeader LastKnown ok Behind"),
            ("unknown replaying", "Starting LastKnown ok ok"),
            (
                "unknown replaying newer-peer",
                "Behind Loading Behind Behind",
            ),
            ("replaying starting", "Starting Loading Starting Starting"),
            ("replaying", "Starting LastKnown Starting ok"),
            ("remote behind", "ok LastKnown ok ok"),
            ("remote behind replaying", "Behind Loading Behind ok"),
        ] {
            let verdict = facts(words).verdict();
            let [writes, reads, routes] = [verdict.writes, verdict.local_reads, verdict.routes]
                .map(|result| result.map_or_else(|reason| format!("{reason:?}"), |()| "ok".into()));
            let found = format!("{writes} {:?} {reads} {routes}", verdict.logins);
            assert_eq!(found, expected, "{words}");
        }
    }
}

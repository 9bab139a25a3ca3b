//! The judgements that nodes and tools derive from reports.

use quorumlog_api::{Reason, reasons};
use quorumlog_raft::is_remote;
use quorumlog_raft::thresholds::{REMOTE_LAG_BYTES_MAX, REMOTE_LAG_MAX};
use quorumlog_runtime::sabotage::{self, Sabotage};

use super::group::{GroupReport, Member, State, active_leader, leader};
use super::node::NodeReport;
use super::subjects::Replica;

impl NodeReport {
    /// On a leader: the number of members that the main site has, or should have.
    pub fn intended_replicas(&self) -> usize {
        let local = self
            .leading
            .replicas
            .iter()
            .filter(|replica| !replica.is_remote);
        self.total_replicas.max(1 + local.count())
    }

    /// Returns whether this leader's lease is valid. A leader without a lease rejects writes.
    pub fn has_majority(&self) -> bool {
        match self.leading.since_quorum_ms {
            Some(since) => since <= self.lease_ms,
            // A new leader can accept sends before its report contains a response of the quorum.
            None => self.leading.refuses.is_none(),
        }
    }
}

impl Replica {
    /// For a witness, returns the bytes of its backlog that are not known to fit on its disk.
    pub fn shortfall_bytes(&self) -> Option<u64> {
        let backlog = self.backlog?;
        Some(match backlog.available_bytes {
            Some(available) => backlog.bytes.saturating_sub(available),
            // The first report of a running witness is about to arrive.
            None if self.in_sync => 0,
            None => backlog.bytes,
        })
    }

    /// Returns whether the member lags by more than its role allows.
    pub fn is_behind(&self) -> bool {
        match (self.is_remote, self.lag_seconds) {
            (true, Some(seconds)) => seconds > REMOTE_LAG_MAX.as_secs_f64(),
            (true, None) => self
                .lag_bytes
                .is_none_or(|bytes| bytes > REMOTE_LAG_BYTES_MAX),
            (false, _) => !self.in_sync,
        }
    }

    /// Describes the lag of a remote replica, which the loss of the main site would lose.
    pub fn remote_lag(&self) -> Reason {
        let node = &self.name;
        match (self.lag_bytes, self.lag_seconds) {
            (Some(bytes), Some(seconds)) => {
                reasons::remote_lag(node, bytes, format!("{seconds:.1}"))
            }
            (Some(bytes), None) => reasons::remote_lag_bytes(node, bytes),
            (None, _) => reasons::remote_lag_unknown(node),
        }
    }
}

impl Member {
    /// Returns whether the member responds, has an intact log, and keeps up with `leader`.
    pub fn is_in_sync_with(&self, leader: &NodeReport) -> bool {
        self.reliable(Some(leader)).is_ok()
    }

    /// Returns whether the member is a remote replica.
    pub fn is_remote(&self) -> bool {
        let number = self.name.trim_start_matches('n').parse::<u32>();
        number.is_ok_and(|number| is_remote(u64::from(number) + 1))
    }

    /// Returns the member's report if the group can rely on the member. The health, the placement
    /// of leaders and maintenance all use this definition.
    ///
    /// # Errors
    ///
    /// Returns the first reason why the group cannot rely on the member.
    pub fn reliable(&self, leader: Option<&NodeReport>) -> Result<&NodeReport, Impairment> {
        let report = self.report.as_ref().ok_or(Impairment::Unreachable)?;
        let is_behind = leader
            .filter(|leader| leader.name != self.name)
            .is_some_and(|leader| {
                let replica = leader
                    .leading
                    .replicas
                    .iter()
                    .find(|replica| replica.name == self.name);
                // A remote replica may lag, so it is not ready for a while after each election.
                !(report.ready || report.is_remote) || replica.is_none_or(Replica::is_behind)
            });
        if report.disk.lacks_inodes {
            Err(Impairment::NoInodes)
        } else if report.disk.disk_full && report.disk.disk_bytes.is_none() {
            Err(Impairment::NoDiskSize)
        } else if report.disk.disk_full {
            Err(Impairment::DiskFull)
        } else if report.disk.damaged_segments > 0 {
            Err(Impairment::Damaged)
        } else if is_behind {
            Err(Impairment::Behind)
        } else if report.needs_resync {
            Err(Impairment::Resyncing)
        } else {
            Ok(report)
        }
    }
}

/// The reason why the group cannot rely on a member if another member stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Impairment {
    /// The node has not responded.
    Unreachable,
    /// Its file system has no free inodes.
    NoInodes,
    /// The file system reports a size of 0, and therefore counts as full.
    NoDiskSize,
    /// Its disk is full.
    DiskFull,
    /// Its log has damaged segments.
    Damaged,
    /// The member has not stored, or has not applied, the leader's entries.
    Behind,
    /// The member has lost data, and may not vote.
    Resyncing,
}

impl GroupReport {
    /// Returns whether the collecting node is in maintenance while another node leads.
    pub fn is_drained(&self) -> bool {
        self.leader_report().is_some_and(|leader| {
            leader.name != self.seen_from && leader.maintenance.contains_key(&self.seen_from)
        })
    }

    /// Returns the report of the leader, if the collecting node follows it.
    fn own_leader(&self) -> Option<&NodeReport> {
        let own = self.own()?;
        let follows = own.leader == self.leader && !own.is_left_behind;
        leader(&self.members).filter(|_| follows)
    }

    /// Returns whether a peer names a working leader that the collecting node does not follow. A
    /// node that reaches no peer cannot distinguish its isolation from a lost majority.
    pub fn is_bypassed(&self) -> bool {
        match self.leader_report() {
            Some(leader) => leader.has_majority() && self.own_leader().is_none(),
            None => active_leader(&self.members).is_some(),
        }
    }

    /// Returns whether the group would keep its majority without any one voter: it accepts writes,
    /// every voter is in sync and outside maintenance, and no link is missing.
    pub fn can_spare_any_voter(&self) -> bool {
        let mut voters = self.members.iter().filter(|member| member.votes);
        let is_in_sync = self.leader_report().is_some_and(|leader| {
            voters.all(|voter| voter.is_in_sync_with(leader) && !voter.in_maintenance)
        });
        let mut reasons = self.health.reasons.iter();
        let lacks_link = reasons.any(|reason| reason.code == "link_missing");
        is_in_sync && !lacks_link && self.health.state != State::Unavailable
    }

    /// Returns whether the collecting node accepts sends, as the leader or by forwarding them.
    pub fn is_ready_for_writes(&self) -> bool {
        let forwards = self
            .own_leader()
            .and(self.own())
            .is_some_and(|own| own.not_ready.is_none());
        self.health.state != State::Unavailable
            && (forwards || sabotage::on(Sabotage::ReadyForGroup))
    }

    /// Returns the report of the node that serves the reads of the collecting node, if any.
    pub fn reader(&self) -> Option<&NodeReport> {
        self.own()
            .into_iter()
            .chain(self.own_leader())
            .find(|report| report.serves_reads)
    }
}

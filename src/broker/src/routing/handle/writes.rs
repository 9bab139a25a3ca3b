//! The checks that precede a write, and the submission of writes to the write stream.

use std::sync::atomic::Ordering;
use std::time::Duration;

use quorumlog_api::{
    Caller, ClientRequest, ClientResponse, Failure, LogPoint, Owner, ProposeRequest, Responder,
};
use quorumlog_protocol::names;
use quorumlog_raft::{Refusal, WriteKind};
use quorumlog_store::Command;
use quorumlog_store::format::codec;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use crate::routing::backlog::Extent;
use crate::routing::request::{Request, SMALL_WRITE_BYTES};
use crate::routing::stream::OpenWrite;
use crate::routing::{Routing, diagnosis};

impl Routing {
    /// Returns whether this node is the leader and may propose a write of this kind now.
    pub(crate) fn accepts(&self, write_kind: WriteKind) -> bool {
        self.gate(write_kind).is_ok()
    }

    /// Checks that this node can accept an ordinary send now.
    ///
    /// # Errors
    ///
    /// Returns the refusal that a send would receive from the Raft group or the acknowledgement
    /// policy.
    pub(crate) fn check_accepts_sends(&self) -> Result<(), Failure> {
        if self.group.is_blocked_by_witness() {
            return Err(Failure::WitnessFull);
        }
        self.gate(WriteKind::Messages)?;
        self.acks.check().map_err(|(refusal, _)| refusal)
    }

    /// See [`diagnosis::of_missing_state`].
    pub(crate) fn explain_missing_state(&self, refusal: Failure) -> Failure {
        diagnosis::of_missing_state(&self.group, refusal)
    }

    /// Returns whether this follower refuses writes because its link to the leader is congested.
    pub(crate) fn forwards_slowly(&self) -> bool {
        let view = self.group.view().borrow().clone();
        let is_congested = |leader| self.group.connectivity().is_congested(leader);
        view.leader.is_some_and(is_congested) && self.stream.sheds(view.term)
    }

    #[cfg(test)]
    pub(crate) fn set_window_max(&self, writes: usize) {
        self.stream.set_window_max(writes);
    }

    /// Checks that this node may propose a write of the given kind now.
    pub(in crate::routing) fn gate(&self, write_kind: WriteKind) -> Result<(), Refusal> {
        self.group.gate(write_kind)?;
        if self.clock.is_known() {
            Ok(())
        } else {
            Err(Refusal::NotReady)
        }
    }

    /// Like [`Routing::gate`] for the write of `request`. Returns the class in which the write may
    /// be proposed. That class is lower than `write_kind` if a group drains a full disk.
    pub(in crate::routing) fn gate_for(
        &self,
        write_kind: WriteKind,
        request: &ClientRequest,
    ) -> Result<WriteKind, Refusal> {
        let gate = self.gate(write_kind).map(|()| write_kind);
        let lower = match gate {
            Err(Refusal::DiskFull { .. } | Refusal::ReplicasFull) => match request {
                ClientRequest::Send(send) if self.is_kept_retry(&send.topic) => WriteKind::State,
                _ if self.drains(request) => WriteKind::Reclaim,
                _ => return gate,
            },
            _ => return gate,
        };
        self.gate(lower).map(|()| lower)
    }

    /// Returns whether the progress of a consumer group may be needed to free a full disk.
    pub(crate) fn may_hold_the_log(&self, group: &str) -> bool {
        self.backlog.is_holder(group) || self.store.is_protected(group)
    }

    /// An orderly consumer passes a failed message only after its send to this topic has succeeded.
    fn is_kept_retry(&self, topic: &str) -> bool {
        let group = names::group_of(topic).filter(|_| names::is_retry_topic(topic));
        group.is_some_and(|group| self.may_hold_the_log(group))
    }

    fn drains(&self, request: &ClientRequest) -> bool {
        let group = self.backlog.advanced_group(request);
        group.is_some_and(|group| self.may_hold_the_log(group)) && {
            let log = Extent {
                trimmed: self.store.trimmed(),
                end: self.store.applied_term_and_end().1,
            };
            self.backlog.admits(log, self.group.disk_free())
        }
    }

    /// Checks that the disks have space for a write of this kind. Other obstacles are left to the
    /// proposer, which returns the write for the next leader.
    pub(crate) fn check_space(&self, write_kind: WriteKind) -> Result<(), Failure> {
        match self.group.gate(write_kind) {
            Err(
                full @ (Refusal::DiskFull { .. } | Refusal::ReplicasFull | Refusal::WitnessFull),
            ) => Err(full.into()),
            _ => Ok(()),
        }
    }

    /// Returns the latest point of the log that a leader is known to have applied.
    pub(crate) fn applied_point(&self) -> LogPoint {
        let (term, position) = self.store.applied_term_and_end();
        LogPoint { term, position }.max(*self.forwarding.leader_point.lock())
    }

    /// Returns whether the last attempt to open a pass of the write stream has succeeded.
    pub(crate) fn has_pass(&self) -> bool {
        self.stream.has_pass.load(Ordering::Relaxed)
    }

    /// Returns the total time for which threads have waited for the write stream's lock.
    pub(crate) fn stream_lock_waits(&self) -> Duration {
        self.stream.lock_waits()
    }

    /// Returns the total time for which threads have waited for the proposer's lock.
    pub(crate) fn proposer_lock_waits(&self) -> Duration {
        self.proposer.lock_waits()
    }

    /// Counts a write other than a send, and pauses its connection if the owner is beyond its rate.
    pub(crate) fn charge(&self, request: &Request) {
        let rate = &self.limits.send_rate;
        let pause = rate.pause_after(request.caller.owner(), request.wire_bytes);
        if let Some((channel, time)) = request.channel.as_ref().zip(pause) {
            channel.pause(match request.body {
                // The request is small, but its copy of the message may be large.
                ClientRequest::SendBack(_) => time,
                _ => time.min(rate.share_of_pause(request.wire_bytes)),
            });
        }
    }

    /// Appends an admitted write to the write stream.
    pub(crate) fn submit(&self, mut request: Request, responder: Box<dyn Responder>) {
        let is_own = request.caller.owner() == Owner::Node;
        if !matches!(request.body, ClientRequest::Send(_)) {
            self.charge(&request);
        }
        // The connections' flow control bounds the small writes of a leader's own clients.
        request.is_counted =
            !is_own && (request.wire_bytes > SMALL_WRITE_BYTES || !self.stream.flows_locally());
        let permit = request.is_counted.then(|| self.forwarding.admit(&request));
        let has_client = !is_own || request.caller.address != Caller::NODE.address;
        let hold = has_client.then_some(self.write_hold);
        let write = match permit.transpose() {
            Ok(permit) => OpenWrite::new(request, responder, hold, permit),
            Err(refusal) => return responder.respond(Err(refusal)),
        };
        self.stream.push(write);
    }

    /// Appends a command of this node to the write stream. The future resolves to a log index at or
    /// after the command's entry. Dropping it does not withdraw the command.
    ///
    /// # Errors
    ///
    /// The future resolves to a refusal, or to an unknown outcome after `deadline`.
    pub(crate) fn write(
        &self,
        command: &Command,
        deadline: Instant,
    ) -> impl Future<Output = Result<u64, Failure>> + Send + use<> {
        self.write_for(&Caller::NODE, command, deadline)
    }

    /// Like [`Routing::write`], in the order of the writes of the connection of `client`.
    pub(crate) fn write_for(
        &self,
        client: &Caller,
        command: &Command,
        deadline: Instant,
    ) -> impl Future<Output = Result<u64, Failure>> + Send + use<> {
        let (command, (sender, outcome)) = (codec::encode(command), oneshot::channel());
        let request = Request {
            deadline,
            wire_bytes: command.len(),
            ..Request::new(
                ClientRequest::Propose(ProposeRequest(command)),
                Caller {
                    address: client.address,
                    ..Caller::NODE
                },
                Instant::now(),
            )
        };
        self.submit(request, Box::new(sender));
        async move {
            match outcome.await {
                Ok(Ok(ClientResponse::Applied(index))) => Ok(index),
                Ok(Err(refusal)) => Err(refusal),
                _ => Err(Failure::Unknown(
                    "the command ended without a result".into(),
                )),
            }
        }
    }

    /// Commits a no-op entry and waits until this node has applied it.
    ///
    /// Afterwards the local state reflects every write that was acknowledged before the call. A
    /// write whose outcome was reported as unknown before the call is either applied or never will
    /// be.
    ///
    /// # Errors
    ///
    /// Returns a refusal if the entry is not committed and applied locally by `deadline`.
    pub(crate) async fn read_barrier(&self, deadline: Instant) -> Result<(), Failure> {
        let write = async {
            let applied = self.write(&Command::Noop, deadline).await?;
            let left = deadline.duration_since(Instant::now());
            let behind = || Failure::Busy("this node has not caught up with the leader".into());
            let is_applied = self.group.wait_applied(applied, left).await;
            is_applied.ok_or_else(behind)
        };
        let begun = Instant::now();
        let late = || Failure::Busy("the read timed out while it waited for a commit".into());
        let result = timeout_at(deadline, self.reads.barrier.pass(write)).await;
        result.map_err(|_| self.diagnose(late(), begun))?
    }
}

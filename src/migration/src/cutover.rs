//! Decides the order of the steps that move the sends of a RocketMQ group to a quorumlog group.
//! This module does no I/O.
//!
//! The new group opens first, and the old group then closes in stages. Clients keep running, and
//! can create topics and consumer groups in the old group during each wait. Two rules cover them:
//!
//! 1. A copy of the topics and consumer groups is stale after a wait in which the old group was
//!    writable, and is repeated before any other step.
//! 2. The send-backs are checked directly before each step that makes the old group read-only.
//!
//! Every step can be repeated. A command therefore reads only the stage of the old group from the
//! servers, and takes the other steps again after an interruption.

/// The next action of a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CutoverStep {
    /// Copy the accounts. They come first, because a topic's route leads clients to the new group.
    CopyAccounts,
    /// Copy the topics and consumer groups, and open the topics that are not handed over.
    Open(Awaited),
    /// Copy and open the topics and consumer groups that have appeared since the last copy.
    CatchUp,
    /// Remove the write permission from the routes of the old group, and wait for the clients.
    WithdrawRoutes,
    /// Take the steps of the handover that precede the pause, and wait for lagging consumers.
    PrepareHandover,
    /// Check the ordered topics again, because producers may have appeared during the waits.
    CheckHandover,
    /// Check that no connected consumer loses its send-backs at a read-only broker.
    CheckSendBacks,
    /// Take the remaining steps of the handover, which include the pause.
    HandOver,
    /// Set `brokerPermission=4` in the old group.
    MakeReadOnly,
    /// The old group accepts no sends, and can drain.
    Done,
}

/// The topics whose new queues the consumers must find before a copy is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Awaited {
    /// The topics that the copy opens.
    Opened,
    /// The topics that the copy opens, and those that a handover opens later.
    OpenedAndHandedOver,
}

/// The progress of closing the old group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// In a plain move, the routes offer the old group for sends.
    Routed,
    /// In an ordered move, the handover has not begun.
    Unprepared,
    /// The next step of the handover begins the pause.
    Prepared,
    /// The handover is prepared, and its checks have passed again.
    Checked,
    /// An earlier command has begun the pause. Waits and refusals would only prolong the pause.
    Paused,
    /// Producers no longer choose the old group.
    Unrouted,
    /// All replicas of the old group are read-only.
    ReadOnly,
}

/// The new group's copy of the topics and consumer groups.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Metadata {
    /// This command has made no copy yet.
    Missing,
    /// Clients may have created topics or consumer groups since the last copy.
    Stale,
    Current,
}

/// The state of a move within one command.
#[derive(Debug)]
pub(super) struct Cutover {
    stage: Stage,
    metadata: Metadata,
    has_accounts: bool,
    /// Whether the last step was [`CutoverStep::CheckSendBacks`]. A consumer can connect during any
    /// other step.
    are_send_backs_checked: bool,
}

impl Cutover {
    /// Starts a move without ordered topics. `has_begun` states whether the leader of the old group
    /// is read-only.
    pub fn plain(has_begun: bool) -> Cutover {
        Cutover::at(match has_begun {
            true => Stage::Unrouted,
            false => Stage::Routed,
        })
    }

    /// Starts a move with ordered topics. `has_begun` states whether the old group rejects their
    /// sends.
    pub fn ordered(has_begun: bool) -> Cutover {
        Cutover::at(match has_begun {
            true => Stage::Paused,
            false => Stage::Unprepared,
        })
    }

    fn at(stage: Stage) -> Cutover {
        Cutover {
            stage,
            metadata: Metadata::Missing,
            has_accounts: false,
            are_send_backs_checked: false,
        }
    }

    /// Returns the next step.
    pub fn next_step(&self) -> CutoverStep {
        if !self.has_accounts {
            return CutoverStep::CopyAccounts;
        }
        match self.metadata {
            Metadata::Missing if self.stage == Stage::Unprepared => {
                CutoverStep::Open(Awaited::OpenedAndHandedOver)
            }
            Metadata::Missing => CutoverStep::Open(Awaited::Opened),
            // A new topic would otherwise have no write queue in either group.
            Metadata::Stale => CutoverStep::CatchUp,
            Metadata::Current => self.closing_step(),
        }
    }

    fn closing_step(&self) -> CutoverStep {
        match self.stage {
            Stage::Routed => CutoverStep::WithdrawRoutes,
            Stage::Unprepared => CutoverStep::PrepareHandover,
            Stage::Prepared => CutoverStep::CheckHandover,
            Stage::Checked | Stage::Unrouted if !self.are_send_backs_checked => {
                CutoverStep::CheckSendBacks
            }
            Stage::Checked | Stage::Paused => CutoverStep::HandOver,
            Stage::Unrouted => CutoverStep::MakeReadOnly,
            Stage::ReadOnly => CutoverStep::Done,
        }
    }

    /// Records that `step` has succeeded.
    pub fn complete(&mut self, step: CutoverStep) {
        self.are_send_backs_checked = step == CutoverStep::CheckSendBacks;
        match step {
            CutoverStep::CopyAccounts => self.has_accounts = true,
            CutoverStep::Open(_) | CutoverStep::CatchUp => self.metadata = Metadata::Current,
            CutoverStep::WithdrawRoutes => self.enter_with_stale_copy(Stage::Unrouted),
            CutoverStep::PrepareHandover => self.enter_with_stale_copy(Stage::Prepared),
            CutoverStep::CheckHandover => self.stage = Stage::Checked,
            // The old group is read-only during the pause. The last copy covers that time.
            CutoverStep::HandOver => self.stage = Stage::Unrouted,
            // Clients may have created topics and consumer groups until this step.
            CutoverStep::MakeReadOnly => self.enter_with_stale_copy(Stage::ReadOnly),
            CutoverStep::CheckSendBacks | CutoverStep::Done => {}
        }
    }

    fn enter_with_stale_copy(&mut self, stage: Stage) {
        self.stage = stage;
        self.metadata = Metadata::Stale;
    }
}

#[cfg(test)]
mod tests {
    use super::CutoverStep::*;
    use super::*;

    #[test]
    fn a_move_takes_the_steps_that_remain_after_the_stage_of_the_old_group() {
        // Columns: the start, the topics that the first copy awaits, and the steps that lie
        // between that copy and the ending of every move.
        let table: [(Cutover, Awaited, &[CutoverStep]); 4] = [
            (
                Cutover::plain(false),
                Awaited::Opened,
                &[WithdrawRoutes, CatchUp],
            ),
            (Cutover::plain(true), Awaited::Opened, &[]),
            (
                Cutover::ordered(false),
                Awaited::OpenedAndHandedOver,
                &[
                    PrepareHandover,
                    CatchUp,
                    CheckHandover,
                    CheckSendBacks,
                    HandOver,
                ],
            ),
            (Cutover::ordered(true), Awaited::Opened, &[HandOver]),
        ];
        let ending = [CheckSendBacks, MakeReadOnly, CatchUp, Done];
        for (mut cutover, awaited, middle) in table {
            let start = cutover.stage;
            for expected in [&[CopyAccounts, Open(awaited)], middle, &ending].concat() {
                assert_eq!(cutover.next_step(), expected, "from {start:?}: {cutover:?}");
                cutover.complete(expected);
            }
        }
    }
}

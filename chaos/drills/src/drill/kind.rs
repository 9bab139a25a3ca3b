//! The list of drills, with the description, required actions and recovery limits of each.

use clap::ValueEnum;

use super::report::{Drill, Verdict};

/// A list of drills, whose names and descriptions are those of the command line.
pub trait Named: ValueEnum + Copy {
    /// Returns the name used on the command line and in reports.
    fn name(self) -> String {
        name(self)
    }

    /// Returns the description shown to operators, which is the variant's doc comment.
    fn what(self) -> String {
        let value = self.to_possible_value().unwrap_or_default();
        // clap removes the final full stop from help texts.
        format!("{}.", value.get_help().cloned().unwrap_or_default())
    }

    /// Returns the report section of this drill if it was not run for `reason`.
    fn not_run(self, verdict: Verdict, reason: impl ToString) -> Drill {
        Drill {
            name: self.name(),
            what: self.what(),
            verdict,
            reason: Some(reason.to_string()),
            ..Drill::default()
        }
    }
}

/// An action that injects or repairs a fault on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
#[value(rename_all = "camelCase")]
pub enum Verb {
    /// Kill the node immediately (SIGKILL or power off).
    Kill,
    /// Stop the node gracefully (SIGTERM) and wait until it exits.
    Stop,
    /// Start the node.
    Start,
    /// Pause the node (SIGSTOP).
    Pause,
    /// Resume the paused node (SIGCONT).
    Resume,
    /// Block all traffic between the node and the other nodes.
    Isolate,
    /// Remove the network partition.
    Heal,
    /// Drop the packets of the node's machine, without closing a connection.
    Silence,
    /// End the silence of the machine.
    Unsilence,
    /// Cut the node's power, which loses all data that was not fsynced.
    CutPower,
    /// Restore power. [`Verb::Start`] then starts the node.
    PowerOn,
    /// Fill the node's disk.
    FillDisk,
    /// Free the space taken by [`Verb::FillDisk`].
    FreeDisk,
    /// Stall the node's disk, so that writes and fsyncs block.
    StallDisk,
    /// End the disk stall.
    ReleaseDisk,
}

impl Verb {
    /// Returns the key of this action's command in the file of an external cluster.
    pub fn key(self) -> String {
        name(self)
    }

    /// Returns the actions that undo this fault, in order. The list is empty for a repair.
    pub(crate) fn repaired_by(self) -> &'static [Verb] {
        match self {
            Verb::Kill | Verb::Stop => &[Verb::Start],
            Verb::Pause => &[Verb::Resume],
            Verb::Isolate => &[Verb::Heal],
            Verb::Silence => &[Verb::Unsilence],
            Verb::CutPower => &[Verb::PowerOn, Verb::Start],
            Verb::FillDisk => &[Verb::FreeDisk],
            Verb::StallDisk => &[Verb::ReleaseDisk],
            _ => &[],
        }
    }
}

/// A kind of drill. `all` runs the drills in this order. The doc comment of each variant is shown
/// to operators in the help text and in the report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Kind {
    /// The leader is killed (SIGKILL) under load, and restarted once the clients have resumed.
    /// They use the group address, which a temporary group has. Without one, they can pause for
    /// 30 s, as `quorumlog drill applications direct` shows.
    LeaderKill,
    /// The leader is paused (SIGSTOP) for 1.5 s under load, and resumes after it has been replaced.
    LeaderPause,
    /// The leader is partitioned from the other nodes for 1.5 s while clients can still reach it.
    LeaderIsolate,
    /// A machine drops all packets until the clients have resumed. The repetitions hit the machines
    /// in turn, starting with the leader.
    SilentMachine,
    /// Two of three nodes are killed in turn and then restarted. In between, the survivor must
    /// refuse every write. Every second repetition kills the leader too.
    MajorityLoss,
    /// All nodes lose power at the same time under load, and then restart. Data that was not
    /// fsynced is lost.
    PowerCut,
    /// The nodes are stopped (SIGTERM) and restarted one at a time, as in an upgrade.
    RollingRestart,
    /// The leader's disk is full for 1 s under load, and then the space is freed.
    DiskFull,
    /// The leader's disk stalls for 1.5 s: all writes and fsyncs block.
    SlowDisk,
    /// A follower is killed, stays down for 2 s under load, and must catch up after its restart.
    FollowerLag,
    /// The leader is stopped (SIGTERM), and must transfer leadership before it exits.
    Transfer,
}

impl Named for Kind {}

impl Kind {
    /// Returns the fault that the drill injects.
    pub fn damage(self) -> Verb {
        match self {
            Kind::LeaderKill | Kind::MajorityLoss | Kind::FollowerLag => Verb::Kill,
            Kind::LeaderPause => Verb::Pause,
            Kind::LeaderIsolate => Verb::Isolate,
            Kind::SilentMachine => Verb::Silence,
            Kind::PowerCut => Verb::CutPower,
            Kind::RollingRestart | Kind::Transfer => Verb::Stop,
            Kind::DiskFull => Verb::FillDisk,
            Kind::SlowDisk => Verb::StallDisk,
        }
    }

    /// Returns the actions that every node must support: the fault and its repairs.
    pub fn needs(self) -> Vec<Verb> {
        let damage = self.damage();
        [&[damage], damage.repaired_by()].concat()
    }

    /// Returns whether writes can resume only after the fault is repaired.
    pub(crate) fn ends_service(self) -> bool {
        matches!(self, Kind::MajorityLoss | Kind::PowerCut | Kind::DiskFull)
    }

    /// Returns whether the fault stands for the loss of a node. It then lasts until the clients
    /// have resumed, because the node's return would end their pause.
    pub(crate) fn outlasts_clients(self) -> bool {
        matches!(self, Kind::LeaderKill | Kind::SilentMachine)
    }

    /// Returns the target for the p99 of the client pause, unless the pause includes the repair.
    pub(crate) fn client_goal_ms(self) -> Option<f64> {
        match self {
            Kind::LeaderKill => Some(2_000.0),
            _ if self.ends_service() => None,
            _ => Some(5_000.0),
        }
    }

    /// Returns the limit for the downtime, or for the time from the start of the repair if
    /// [`Kind::ends_service`]. The limit is generous: [`Kind::recovery_goal_ms`] is the expected
    /// value.
    pub(crate) fn recovers_within_ms(self) -> f64 {
        match self {
            Kind::PowerCut => 30_000.0,
            Kind::MajorityLoss | Kind::DiskFull => 10_000.0,
            _ => 5_000.0,
        }
    }

    /// Returns the target for the p99 of the write outage, if the drill has a target.
    pub(crate) fn recovery_goal_ms(self) -> Option<f64> {
        match self {
            Kind::LeaderKill | Kind::LeaderPause | Kind::LeaderIsolate | Kind::SilentMachine => {
                Some(700.0)
            }
            Kind::MajorityLoss => Some(3_000.0),
            Kind::RollingRestart | Kind::Transfer => Some(500.0),
            // A lagging follower should cause no more than the usual gaps.
            Kind::FollowerLag => Some(100.0),
            Kind::PowerCut | Kind::DiskFull | Kind::SlowDisk => None,
        }
    }
}

/// Returns the name of `value` on the command line and in files.
fn name(value: impl ValueEnum) -> String {
    let value = value.to_possible_value();
    value.map_or_else(String::new, |value| value.get_name().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_verb_is_used_by_a_drill_and_names_and_descriptions_are_derived() {
        for verb in Verb::value_variants() {
            let mut kinds = Kind::value_variants().iter();
            assert!(kinds.any(|kind| kind.needs().contains(verb)), "{verb:?}");
        }
        assert_eq!(
            (Kind::Transfer.name(), Verb::CutPower.key()),
            ("transfer".to_owned(), "cutPower".to_owned())
        );
        assert!(Kind::SlowDisk.what().ends_with("fsyncs block."));
    }
}

//! The drills there are: name, what each does in words, what it needs and what is expected of it. No I/O.

use std::fmt;

use clap::ValueEnum;

/// Something that is done to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
#[value(rename_all = "camelCase")]
pub enum Verb {
    /// End it at once (SIGKILL, power off).
    Kill,
    /// Ask it to stop (SIGTERM) and wait until it has.
    Stop,
    /// Start it again.
    Start,
    /// Let it stand still (SIGSTOP).
    Pause,
    Resume,
    /// Cut it off from the other nodes, both ways.
    Isolate,
    Heal,
    /// Cut its power: what was not synced is lost.
    CutPower,
    /// Give power back; the node is started by [`Verb::Start`].
    PowerOn,
    /// Leave no room on its disk.
    FillDisk,
    FreeDisk,
    /// Let its disk stand still: no write and no sync ends.
    StallDisk,
    ReleaseDisk,
}

impl Verb {
    /// The key of its command in the file of a given group.
    pub fn key(self) -> String {
        name(self)
    }

    /// What undoes the damage, in this order; nothing for what mends.
    pub(crate) fn mended_by(self) -> &'static [Verb] {
        match self {
            Verb::Kill | Verb::Stop => &[Verb::Start],
            Verb::Pause => &[Verb::Resume],
            Verb::Isolate => &[Verb::Heal],
            Verb::CutPower => &[Verb::PowerOn, Verb::Start],
            Verb::FillDisk => &[Verb::FreeDisk],
            Verb::StallDisk => &[Verb::ReleaseDisk],
            _ => &[],
        }
    }
}

/// A drill, in the order in which `all` runs them. The comment on each is what operators read of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Kind {
    /// The leader's process is killed (SIGKILL) under load, and started again when another node leads.
    LeaderKill,
    /// The leader stands still (SIGSTOP) for 1.5 s under load and wakes up as the leader that it no longer is.
    LeaderPause,
    /// The leader is cut off from the other nodes for 1.5 s while clients still reach it.
    LeaderIsolate,
    /// One follower is killed, then the other: the leader alone must refuse every write; then both are started again.
    MajorityLoss,
    /// All nodes lose power at the same moment under load: what was not synced is gone. Then all are started again.
    PowerCut,
    /// Every node is stopped (SIGTERM) and started again, one after the other, as in an upgrade.
    RollingRestart,
    /// The leader's disk is filled up under load for 1 s, then room is made again.
    DiskFull,
    /// The leader's disk stands still for 1.5 s: no write and no sync ends.
    SlowDisk,
    /// A follower is killed, stays away for 2 s of load, and has to catch up.
    FollowerLag,
    /// The leader is asked to stop (SIGTERM): it must hand leadership over first.
    Transfer,
}

impl Kind {
    pub fn all() -> &'static [Kind] {
        Kind::value_variants()
    }

    pub fn name(self) -> String {
        name(self)
    }

    /// What is done to the group.
    pub fn what(self) -> String {
        let value = self.to_possible_value().unwrap_or_default();
        // Without the full stop, as helps are.
        format!("{}.", value.get_help().cloned().unwrap_or_default())
    }

    /// What it does to a node.
    pub fn damage(self) -> Verb {
        match self {
            Kind::LeaderKill | Kind::MajorityLoss | Kind::FollowerLag => Verb::Kill,
            Kind::LeaderPause => Verb::Pause,
            Kind::LeaderIsolate => Verb::Isolate,
            Kind::PowerCut => Verb::CutPower,
            Kind::RollingRestart | Kind::Transfer => Verb::Stop,
            Kind::DiskFull => Verb::FillDisk,
            Kind::SlowDisk => Verb::StallDisk,
        }
    }

    /// What must be possible on every node.
    pub fn needs(self) -> Vec<Verb> {
        let damage = self.damage();
        [&[damage], damage.mended_by()].concat()
    }

    /// Service may go on all the time: what counts is the longest gap, not the time from the damage on.
    pub(crate) fn gap_counts(self) -> bool {
        matches!(
            self,
            Kind::Transfer | Kind::RollingRestart | Kind::SlowDisk | Kind::FollowerLag
        )
    }

    /// Nothing can recover before the damage is repaired.
    pub(crate) fn ends_service(self) -> bool {
        matches!(self, Kind::MajorityLoss | Kind::PowerCut | Kind::DiskFull)
    }

    /// The longest that writes may be away after the fault (of `majority-loss` and `power-cut`: after the nodes were
    /// ordered back). The bar is generous; the goal is what good looks like.
    pub(crate) fn recovers_within_ms(self) -> f64 {
        match self {
            Kind::PowerCut => 30_000.0,
            Kind::MajorityLoss | Kind::DiskFull => 10_000.0,
            _ => 5_000.0,
        }
    }

    /// The p99 that is aimed at.
    pub(crate) fn recovery_goal_ms(self) -> Option<f64> {
        match self {
            Kind::LeaderKill | Kind::LeaderPause | Kind::LeaderIsolate => Some(700.0),
            Kind::MajorityLoss => Some(3_000.0),
            Kind::RollingRestart | Kind::Transfer => Some(500.0),
            // No more than what is usual.
            Kind::FollowerLag => Some(100.0),
            Kind::PowerCut | Kind::DiskFull | Kind::SlowDisk => None,
        }
    }
}

/// As it stands in commands and files.
fn name(value: impl ValueEnum) -> String {
    let value = value.to_possible_value();
    value.map_or_else(String::new, |value| value.get_name().to_owned())
}

impl fmt::Display for Kind {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_verb_is_needed_by_some_drill_and_both_have_their_words() {
        for verb in Verb::value_variants() {
            let mut kinds = Kind::all().iter();
            assert!(kinds.any(|kind| kind.needs().contains(verb)), "{verb:?}");
        }
        assert_eq!(
            (Kind::Transfer.name(), Verb::CutPower.key()),
            ("transfer".to_owned(), "cutPower".to_owned())
        );
        assert!(Kind::SlowDisk.what().ends_with("no sync ends."));
    }
}

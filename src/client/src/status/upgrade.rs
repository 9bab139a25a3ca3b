//! The progress of a rolling upgrade, derived from the reports of a group's members.

use std::fmt;

use super::reports::{Member, NodeReport};

/// The format level of a group, and the operator's next step.
#[derive(Debug, PartialEq, Eq)]
pub struct Upgrade {
    /// The highest level that a responding member has applied.
    pub level: u16,
    /// Whether the level can be raised.
    pub stage: Stage,
    /// Whether the directory of a responding member already requires a higher level.
    pub is_unfinished: bool,
}

/// A stage of a rolling upgrade.
#[derive(Debug, PartialEq, Eq)]
pub enum Stage {
    /// No responding member reads a higher level.
    Current,
    /// The members with these labels read no higher level, but other members do.
    Mixed(Vec<String>),
    /// The members with these labels do not respond. All others read a higher level.
    Unknown(Vec<String>),
    /// All members read this higher level.
    Ready(u16),
}

impl Upgrade {
    /// Returns the name of the state in JSON output.
    pub fn state(&self) -> &'static str {
        match self.stage {
            _ if self.is_unfinished => "unfinished",
            Stage::Current => "current",
            Stage::Mixed(_) => "mixed",
            Stage::Unknown(_) => "unknown",
            Stage::Ready(_) => "ready",
        }
    }

    /// Assesses all members, including witnesses, learners and remote replicas.
    pub fn of(members: &[Member]) -> Upgrade {
        let reports = || members.iter().filter_map(|member| member.report.as_ref());
        let level = reports()
            .map(|node| node.program.format_level)
            .max()
            .unwrap_or(0);
        let is_old = |node: &NodeReport| node.program.format_level_max <= level;
        let (mut old, mut silent, mut common) = (Vec::new(), Vec::new(), u16::MAX);
        for member in members {
            match &member.report {
                None => silent.push(member.label.clone()),
                Some(node) if is_old(node) => old.push(member.label.clone()),
                Some(node) => common = common.min(node.program.format_level_max),
            }
        }
        let stage = if reports().all(is_old) {
            Stage::Current
        } else if !old.is_empty() {
            Stage::Mixed(old)
        } else if !silent.is_empty() {
            Stage::Unknown(silent)
        } else {
            Stage::Ready(common)
        };
        Upgrade {
            level,
            stage,
            is_unfinished: reports().any(|node| node.program.format_level_required > level),
        }
    }
}

impl fmt::Display for Upgrade {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "format level {}", self.level)?;
        if self.is_unfinished {
            f.write_str(" (unfinished finalization; the previous binary cannot return)")?;
        }
        match &self.stage {
            Stage::Current => Ok(()),
            Stage::Mixed(old) => write!(f, ": the versions differ. Upgrade {}", old.join(", ")),
            Stage::Unknown(silent) => write!(
                f,
                ": no response from {}. Start or remove every such member",
                silent.join(", ")
            ),
            Stage::Ready(level) => write!(
                f,
                ": all members read level {level}. To raise it, run `quorumlog upgrade finalize`"
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::ProgramReport;

    fn member((at, levels): (usize, Option<(u16, u16)>)) -> Member {
        Member {
            name: format!("n{at}"),
            label: format!("n{at}"),
            broker_id: None,
            address: None,
            votes: at == 0,
            is_witness: false,
            in_maintenance: false,
            report: levels.map(|(format_level, format_level_max)| NodeReport {
                program: ProgramReport {
                    format_level,
                    format_level_max,
                    ..ProgramReport::default()
                },
                ..NodeReport::default()
            }),
        }
    }

    #[test]
    fn a_group_is_ready_only_if_every_member_reports_a_higher_level() {
        let second = || vec!["n1".to_string()];
        for (levels, level, stage) in [
            ([Some((1, 1)), Some((1, 1))], 1, Stage::Current),
            ([Some((1, 2)), Some((1, 1))], 1, Stage::Mixed(second())),
            ([Some((1, 2)), None], 1, Stage::Unknown(second())),
            ([Some((1, 2)), Some((1, 2))], 1, Stage::Ready(2)),
            ([Some((1, 3)), Some((1, 2))], 1, Stage::Ready(2)),
            ([Some((1, 2)), Some((2, 2))], 2, Stage::Current),
            ([Some((2, 2)), None], 2, Stage::Current),
        ] {
            let members: Vec<_> = levels.into_iter().enumerate().map(member).collect();
            let upgrade = Upgrade::of(&members);
            assert_eq!((upgrade.level, upgrade.stage), (level, stage));
        }
    }

    #[test]
    fn one_directory_above_the_level_of_the_group_ends_the_way_back() {
        for (required, other, state) in [
            (1, Some((1, 2)), "ready"),
            (2, Some((1, 2)), "unfinished"),
            (2, Some((1, 1)), "unfinished"),
            (2, None, "unfinished"),
            (2, Some((2, 2)), "current"),
        ] {
            let mut members = [member((0, Some((1, 2)))), member((1, other))];
            members[0]
                .report
                .as_mut()
                .unwrap()
                .program
                .format_level_required = required;
            assert_eq!(Upgrade::of(&members).state(), state);
        }
    }
}

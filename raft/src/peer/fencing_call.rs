//! The fencing call, with which a recovered group stops a node of the group that it replaces.
//!
//! # Steps
//!
//! 1. A roll call returns the generation and the history of the process at an old member's address.
//! 2. If that process has data of an earlier generation of the same log, the caller sends it a
//!    `Hello` from [`FENCING_CALLER`]. The process stops, as for any peer of a later generation.
//!
//! # Safety
//!
//! Both connections pass the listener's authentication. The caller does not act on a later
//! generation, so a call never stops the caller. An empty node and a node of another log receive no
//! `Hello`. They also ignore it, in case the process has changed between the steps.

use quorumlog_runtime::env::Net;
use quorumlog_runtime::sabotage::{self, Sabotage};
use tokio::time::timeout;

use super::roll_call::{self, NoAnswer};
use super::wire::handshake::{self, FENCING_CALLER, HANDSHAKE_TIMEOUT, Hello, Identity};
use crate::history::Summary;
use crate::log::{base_name, is_rehearsal, supersedes};

/// The process that a fencing call has found at an old member's address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OldMember {
    /// Nothing responds. The member is stopped, or it runs behind a network failure.
    Unreachable,
    /// A process runs, and does not accept the caller.
    Rejects,
    /// A node of this earlier generation runs. The call stops it.
    Earlier(String),
    /// A node of this later generation runs. Both groups continue.
    Later(String),
    /// A node of this group runs with the caller's configured name and another log, as after a
    /// start with empty disks. Both groups continue: the other log may be the wanted one.
    OtherLog(String),
    /// The node is empty, or belongs to the caller's group, to a rehearsal or to another name.
    Harmless,
}

/// The origin of the called node's log, compared with the origin of the caller's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OriginMatch {
    Same,
    Other,
    /// One of the logs has never had a leader.
    Unknown,
}

impl OriginMatch {
    fn compare(ours: &Summary, theirs: &Summary) -> OriginMatch {
        if ours.has_same_origin(theirs) {
            OriginMatch::Same
        } else if ours.terms.origin.is_some() && theirs.terms.origin.is_some() {
            OriginMatch::Other
        } else {
            OriginMatch::Unknown
        }
    }
}

/// Returns the part of a group name that comes from the configuration. A master names a new log
/// after its `brokerName` and the time in Unix milliseconds.
fn configured_name(group: &str) -> &str {
    const TIME_DIGITS: usize = 13;
    let base = base_name(group);
    match base.rsplit_once('.') {
        Some((name, time)) if time.len() == TIME_DIGITS && time.parse::<u64>().is_ok() => name,
        _ => base,
    }
}

/// Classifies a node of the group `theirs` for a caller of the group `ours`.
fn classify(ours: &str, theirs: &str, origin: OriginMatch) -> OldMember {
    let has_same_name = configured_name(ours) == configured_name(theirs);
    match origin {
        _ if is_rehearsal(ours) || is_rehearsal(theirs) => OldMember::Harmless,
        OriginMatch::Same if supersedes(ours, theirs) => OldMember::Earlier(theirs.to_string()),
        OriginMatch::Same if supersedes(theirs, ours) => OldMember::Later(theirs.to_string()),
        OriginMatch::Other if has_same_name => OldMember::OtherLog(theirs.to_string()),
        _ => OldMember::Harmless,
    }
}

/// Makes one fencing call to `address`. The call can be lost, so the caller must repeat it.
pub(crate) async fn fencing_call(net: &dyn Net, us: &Identity, address: &str) -> OldMember {
    let opened = roll_call::open(net, &us.address, address, HANDSHAKE_TIMEOUT).await;
    let (answer, history) = match opened {
        Ok(opened) => (opened.answer, opened.history),
        Err(NoAnswer::Unreachable) => return OldMember::Unreachable,
        Err(NoAnswer::Rejected) => return OldMember::Rejects,
    };
    let hello = Hello {
        from: FENCING_CALLER,
        ..us.hello(answer.node)
    };
    let origin = OriginMatch::compare(&hello.history, &history);
    let found = classify(&hello.group, &answer.group, origin);
    match &found {
        OldMember::Earlier(_) if !sabotage::on(Sabotage::OldSiteContinues) => {
            let greeting = async {
                let stream = net.connect_from(&us.address, address).await.ok()?;
                let (reader, mut writer) = tokio::io::split(stream);
                let mut reader = handshake::reader(reader);
                handshake::greet(&mut reader, &mut writer, &hello)
                    .await
                    .ok()
            };
            let _ = timeout(HANDSHAKE_TIMEOUT, greeting).await;
        }
        OldMember::Later(name) if sabotage::on(Sabotage::FencingStopsCaller) => {
            us.group.observe(name);
        }
        _ => {}
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_an_earlier_generation_of_the_same_log_is_fenced() {
        let new = "g.recovered-5";
        let rehearsal = "g.recovered-rehearsal-7";
        let master = "b.1798160000000";
        for (ours, theirs, origin, found) in [
            (new, "g", OriginMatch::Same, OldMember::Earlier("g".into())),
            (
                "g.recovered-3",
                new,
                OriginMatch::Same,
                OldMember::Later(new.into()),
            ),
            (new, "g", OriginMatch::Unknown, OldMember::Harmless),
            (
                new,
                "g",
                OriginMatch::Other,
                OldMember::OtherLog("g".into()),
            ),
            (new, "h", OriginMatch::Other, OldMember::Harmless),
            (new, "g.2", OriginMatch::Other, OldMember::Harmless),
            (new, rehearsal, OriginMatch::Other, OldMember::Harmless),
            (rehearsal, "g", OriginMatch::Other, OldMember::Harmless),
            (
                "b.1798159504511.recovered-5",
                master,
                OriginMatch::Other,
                OldMember::OtherLog(master.into()),
            ),
            (new, master, OriginMatch::Other, OldMember::Harmless),
            (new, "h", OriginMatch::Same, OldMember::Harmless),
            (new, new, OriginMatch::Same, OldMember::Harmless),
            (new, rehearsal, OriginMatch::Same, OldMember::Harmless),
            (rehearsal, "g", OriginMatch::Same, OldMember::Harmless),
        ] {
            let classified = classify(ours, theirs, origin);
            assert_eq!(classified, found, "{ours} calls {theirs}");
        }
    }
}

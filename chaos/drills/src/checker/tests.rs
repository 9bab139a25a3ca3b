//! Tests of the checker. A valid history passes, and each mutation of it violates exactly the
//! expected invariants.

mod brute;
mod brute_logs;
mod good;
mod scale;

use std::collections::BTreeMap;
use std::time::Duration;

use super::Invariant::*;
use super::*;
use crate::history::{
    Call, FaultResult, Got, KEPT, MAJORITY, NODE, QUORUM_LOSS, Reply, WIPE, What,
};
use good::{History, end, good, is_ok, number, set, start};

/// Returns the options with which the valid history was recorded.
fn options() -> Options {
    Options {
        recovers_within: Duration::from_secs(5),
        goes_on_acks: 3,
        ..Options::default()
    }
}

/// Asserts that the valid history, after `change`, violates exactly the invariants in `broken`.
#[track_caller]
fn breaks(broken: &[Invariant], change: fn(&mut History, &mut Options)) {
    let (mut history, mut options) = (good(), options());
    change(&mut history, &mut options);
    let report = check(&history.0, &options);
    let found: Vec<Invariant> = report.counts.into_keys().collect();
    assert_eq!(found, broken, "{:#?}", report.violations);
}

fn unknown() -> What {
    let why = "timeout".to_owned();
    What::Info { code: None, why }
}

fn is_send(call: &Call) -> bool {
    matches!(call, Call::Send { .. })
}

fn is_pull(call: &Call) -> bool {
    matches!(call, Call::Pull { .. })
}

fn is_dump(what: &What) -> bool {
    matches!(what, What::Dump { .. })
}

/// Returns an unexpected process exit.
fn exit() -> What {
    What::Exit {
        node: "n1".to_owned(),
        status: "exit status: 101".to_owned(),
        expected: false,
    }
}

#[test]
fn violations_in_client_operations_are_detected() {
    // The unchanged history.
    breaks(&[], |_, _| {});
    // A record is missing on one node.
    breaks(&[NoLoss, Dense], |h, _| {
        h.remove_calls(is_pull);
        h.drains("n0", |got, _| drop(got.remove(5)));
    });
    // All nodes have lost the end of a queue.
    breaks(&[NoLoss], |h, _| {
        h.remove_calls(is_pull);
        h.drains("", |got, max| {
            got.truncate(52);
            *max = 52;
        });
    });
    // Two records are swapped on one node.
    breaks(&[NoLoss, AtMostOnce, OneValue], |h, _| {
        h.drains("n1", |got, _| {
            got.swap(3, 4);
            (got[3].off, got[4].off) = (3, 4);
        });
    });
    // A record is duplicated.
    breaks(&[AtMostOnce], |h, _| {
        h.drains("", |got, max| {
            got.push(Got {
                off: *max,
                ..got[0].clone()
            });
            *max += 1;
        });
    });
    // A byte differs on one node.
    breaks(&[NoLoss, NoPhantom, OneValue], |h, _| {
        h.drains("n0", |got, _| got[2].hash ^= 1);
    });
    // A record was never sent.
    breaks(&[NoPhantom], |h, _| {
        h.drains("", |got, max| {
            got.push(Got {
                off: *max,
                key: "nobody".to_owned(),
                hash: 7,
                pos: 1 << 40,
            });
            *max += 1;
        });
    });
    // A refused message is stored.
    breaks(&[FailMeansAbsent], |h, _| {
        let at = h.first(is_ok);
        let remark = String::new();
        h.0[at].what = What::Fail { code: 14, remark };
    });
    // Two messages are swapped on all nodes.
    breaks(&[RealTimeOrder, Reads], |h, _| {
        h.remove_calls(is_pull);
        for event in &mut h.0 {
            if let What::Ok(Reply::Send { off, pos, .. }) = &mut event.what {
                *off = match *off {
                    3 => 50,
                    50 => 3,
                    other => other,
                };
                *pos = None;
            }
        }
        h.drains("", |got, _| {
            got.swap(3, 50);
            (got[3].off, got[50].off) = (3, 50);
        });
    });
    // The maximum offset of a queue decreases.
    breaks(&[Dense, Reads], |h, _| {
        let at = h.last_answer(|call| matches!(call, Call::MaxOffset { .. }));
        h.0[at].what = What::Ok(Reply::Offset { off: Some(0) });
    });
    // A pull skips a record.
    breaks(&[Reads], |h, _| {
        let mut read = Vec::new();
        h.drains("n0", |got, _| read = got[..5].to_vec());
        read.remove(2);
        last_pull(h, (0, false), read, (5, 46));
    });
    // A linearizable pull returns stale data.
    breaks(&[Dense, Reads], |h, _| {
        last_pull(h, (30, true), Vec::new(), (30, 30))
    });
    // A record that was read is lost, although it was never acknowledged.
    breaks(&[Reads], |h, _| {
        h.remove(|what| *what == What::Heal || matches!(what, What::Start { .. }));
        for event in h.0.iter_mut().filter(|event| is_ok(event)) {
            event.what = unknown();
        }
        h.drains("", |got, max| {
            got.truncate(45);
            *max = 45;
        });
    });
    // An older consumer offset is returned.
    breaks(&[ConsumerOffset], |h, _| {
        last_offset(h, Reply::Offset { off: Some(1) })
    });
    // A response marked as stale may return an older offset, but not "no offset".
    breaks(&[], |h, _| {
        last_offset(h, Reply::OldOffset { off: Some(1) })
    });
    breaks(&[ConsumerOffset], |h, _| {
        last_offset(h, Reply::OldOffset { off: None })
    });
    // A consumer offset was never committed.
    breaks(&[ConsumerOffset], |h, _| {
        last_offset(h, Reply::Offset { off: Some(5000) })
    });
    // A queue was not drained.
    breaks(&[NoLoss], |h, _| {
        h.remove_calls(|call| matches!(call, Call::Drain { .. }));
    });
    // A queue begins at 3.
    breaks(&[Retention], |h, _| begin_at_3(h));
    // A queue begins at 3, and retention is enabled.
    breaks(&[], |h, options| {
        begin_at_3(h);
        options.retention = true;
        options.kept_for = Some(Duration::from_secs(1));
    });
    // A queue begins at 3, but messages must be kept for an hour.
    breaks(&[Retention], |h, options| {
        begin_at_3(h);
        options.retention = true;
        options.kept_for = Some(Duration::from_secs(3600));
    });
}

/// Replaces the response to the last consumer offset query.
fn last_offset(h: &mut History, reply: Reply) {
    let at = h.last_answer(|call| matches!(call, Call::QueryOffset { .. }));
    h.0[at].what = What::Ok(reply);
}

/// Replaces the last pull. `begins` is its start offset and whether it is linearizable, `got` its
/// records, and the last argument the next and maximum offsets.
fn last_pull(h: &mut History, begins: (i64, bool), got: Vec<Got>, (next, max): (i64, i64)) {
    let at = h.last_answer(is_pull);
    let op = h.0[at].op;
    let begin = h.first(|event| event.op == op);
    if let What::Invoke(Call::Pull {
        from_off, linear, ..
    }) = &mut h.0[begin].what
    {
        (*from_off, *linear) = begins;
    }
    let (code, min) = (if got.is_empty() { 19 } else { 0 }, 0);
    h.0[at].what = What::Ok(Reply::Pull {
        code,
        got,
        next,
        min,
        max,
    });
}

fn begin_at_3(h: &mut History) {
    h.remove_calls(is_pull);
    for event in &mut h.0 {
        if let What::Ok(Reply::Drain { got, min, .. }) = &mut event.what {
            got.drain(..3);
            *min = 3;
        }
    }
}

/// A message with an unknown first attempt and an acknowledged retry is stored twice.
#[test]
fn without_deduplication_each_attempt_may_be_stored_once() {
    fn twice(h: &mut History) {
        let of_key = h.ops(|call| matches!(call, Call::Send { key, .. } if key == "l0p2-50"));
        let ack = h.first(|event| is_ok(event) && of_key.contains_key(&event.op));
        let What::Ok(Reply::Send { off, .. }) = h.0[ack].what else {
            unreachable!()
        };
        h.drains("", |got, max| {
            let again = got[off as usize].clone();
            got.push(Got { off: *max, ..again });
            *max += 1;
        });
    }
    // With deduplication.
    breaks(&[AtMostOnce], |h, _| twice(h));
    // Without deduplication.
    breaks(&[], |h, options| {
        twice(h);
        options.deduplication = false;
    });
}

#[test]
fn violations_without_a_majority_are_detected() {
    /// Loses the majority while a send is in flight. If `back` is set, the majority returns before
    /// the response.
    fn lose(h: &mut History, back: bool) {
        let at = h.0.len() / 2;
        let at = at + h.0[at..].iter().position(is_ok).expect("an answer");
        if back {
            h.insert(at, end(QUORUM_LOSS));
        }
        h.insert(at, start(QUORUM_LOSS, &[], FaultResult::Installed));
        h.0[at].t = h.0[at - 1].t;
    }
    fn says(h: &mut History, why: &str) {
        let sends = h.ops(is_send);
        let is_unknown = |what: &What| matches!(what, What::Info { .. });
        let at = h.first(|event| sends.contains_key(&event.op) && is_unknown(&event.what));
        let (code, why) = (Some(1), why.to_owned());
        h.0[at].what = What::Info { code, why };
    }
    // Sends that began without a majority are acknowledged.
    breaks(&[Refusal], |h, options| {
        lose(h, false);
        options.lease = Duration::MAX;
    });
    // The majority returns immediately.
    breaks(&[], |h, options| {
        lose(h, true);
        options.lease = Duration::ZERO;
    });
    // A send gets no response.
    breaks(&[Refusal], |h, _| {
        let at = h.first(is_ok);
        h.0.remove(at);
    });
    // An error does not state whether the message may be stored.
    breaks(&[Refusal], |h, _| {
        says(h, "in-sync replicas not enough");
    });
    // An error has the wrong reason.
    breaks(&[Refusal], |h, _| says(h, "[UNKNOWN] something"));
    // An error has both the outcome and the reason.
    breaks(&[], |h, _| {
        says(h, "[UNKNOWN] in-sync replicas not enough: no commit");
    });

    let acknowledged = |lease| {
        let mut history = good();
        lose(&mut history, false);
        check(&history.0, &Options { lease, ..options() }).counts[&Refusal]
    };
    // Without a lease, the send that was in flight is also a violation.
    assert!(acknowledged(Duration::ZERO) > acknowledged(Duration::MAX));
}

#[test]
fn violations_in_elections_and_progress_are_detected() {
    // A second node leads in a term.
    breaks(&[ElectionSafety], |h, _| {
        let at = h.last_view("n1");
        set(h.table(at), "raftRole", "leader");
        set(h.table(at), "raftLeader", 2);
    });
    // The term decreases after a restart.
    breaks(&[VoteKept], |h, _| {
        h.remove(is_dump);
        h.restart("n1", |table| {
            set(table, "raftTerm", 2);
            // The other values are empty, so they violate no further invariant.
            for name in ["raftLeader", "raftVotedFor", "raftReady", "raftCommitted"] {
                set(table, name, "");
            }
        });
    });
    // The vote file has a different vote.
    breaks(&[VoteKept], |h, _| {
        let log = h.dump("n1");
        (log.voted_for, log.elected) = (Some(1), false);
    });
    // No vote in the vote file.
    breaks(&[VoteKept], |h, _| {
        let log = h.dump("n0");
        (log.vote_term, log.voted_for, log.elected) = (0, None, false);
    });
    // The committed index goes back.
    breaks(&[Progress], |h, _| go_back(h, "raftCommitted"));
    // The applied index goes back.
    breaks(&[Progress], |h, _| go_back(h, "raftApplied"));
    // More is applied than appended.
    breaks(&[Progress], |h, _| {
        h.remove(is_dump);
        let at = h.last_view("n0");
        let appended = number(h.table(at), "raftAppended");
        set(h.table(at), "raftApplied", appended + 1);
    });
    // A node is ready before it has applied what it served earlier.
    breaks(&[Progress], |h, _| {
        h.remove(is_dump);
        h.restart("n1", |table| {
            set(table, "raftApplied", 0);
            set(table, "commitLogMaxOffset", 0);
        });
    });
    // A durable entry is lost in a restart.
    breaks(&[Durable], |h, _| {
        h.remove(is_dump);
        h.restart("n1", |table| {
            let durable = number(table, "raftDurable");
            for name in ["raftAppended", "raftDurable"] {
                set(table, name, durable - 1);
            }
            for name in ["raftCommitted", "raftApplied", "commitLogMaxOffset"] {
                set(table, name, 0);
            }
            set(table, "raftReady", "false");
        });
    });
    // A leader lacks an entry that was committed in an earlier term.
    breaks(&[LeaderCompleteness], |h, _| {
        h.remove(|what| *what == What::Heal || is_dump(what));
        let at = h.first(|event| matches!(event.what, What::Obs { .. }));
        let table = ["raftAppended", "raftDurable", "raftCommitted"].map(|name| (name, 1000));
        let mut table: BTreeMap<_, _> = table
            .map(|(name, value)| (name.to_owned(), value.to_string()))
            .into();
        set(&mut table, "raftTerm", 1);
        set(&mut table, "raftRole", "learner");
        let node = "n9".to_owned();
        h.insert(at, What::Obs { node, table });
    });
    // Committed entries never become durable on the followers.
    breaks(&[Quorum], |h, _| never_durable(h));
    // Entries that never become durable are no violation if a follower was wiped.
    breaks(&[], |h, _| {
        never_durable(h);
        h.insert(0, start(WIPE, &[(NODE, "n1")], FaultResult::Installed));
    });
}

fn go_back(h: &mut History, name: &str) {
    h.remove(is_dump);
    let at = h.last_view("n0");
    let value = number(h.table(at), name);
    set(h.table(at), name, value - 3);
}

/// Makes no entry of the last term durable on the followers.
fn never_durable(h: &mut History) {
    h.remove(is_dump);
    h.views(0, |node, table| {
        if node != "n2" && table["raftTerm"] == "3" {
            let durable = number(table, "raftDurable").min(288);
            set(table, "raftDurable", durable);
        }
    });
}

#[test]
fn violations_in_log_dumps_are_detected() {
    // A byte of an entry differs.
    breaks(&[LogMatching], |h, _| h.dump("n1").hashes[3] ^= 1);
    // A committed entry has a different term.
    breaks(&[LogMatching], |h, _| h.dump("n1").terms[2].1 += 1);
    // A leader's log ends before its own term.
    breaks(&[LeaderCompleteness], |h, _| {
        // Remove the leader's own reports, so that only the other nodes' files show the loss.
        h.views(0, |node, table| {
            if node == "n2" {
                set(table, "raftCommitted", "");
                if table["raftTerm"] == "3" {
                    set(table, "raftDurable", "");
                }
            }
        });
        let log = h.dump("n2");
        let (_, first) = log.terms[3];
        let own = log.hashes.len() - first as usize;
        h.cut("n2", own + 1);
    });
    // Two of three lack the last committed entry.
    breaks(&[Quorum], |h, _| {
        // Keep only the leader's last report, so that no observation contradicts it.
        h.views(0, |_, table| {
            set(table, "raftCommitted", "");
            set(table, "raftDurable", "");
        });
        let at = h.last_view("n2");
        set(h.table(at), "raftCommitted", 475);
        h.cut("n0", 1);
        h.cut("n1", 1);
    });
    // A durable entry is missing.
    breaks(&[Durable], |h, _| h.cut("n1", 1));
    // A missing durable entry is no violation if the disk was wiped.
    breaks(&[], |h, _| {
        h.cut("n1", 1);
        let at = h.first(|event| is_dump(&event.what));
        h.insert(at, start(WIPE, &[(NODE, "n1")], FaultResult::Installed));
    });
    // A refused message follows the committed entries.
    breaks(&[FailMeansAbsent], |h, _| {
        let (_, mut call) = h.ops(is_send).pop_first().expect("a send");
        let remark = String::new();
        if let Call::Send { key, .. } = &mut call {
            "refused".clone_into(key);
        }
        h.insert(0, What::Fail { code: 14, remark });
        h.insert(0, What::Invoke(call));
        h.dump("n2").unsure.push("refused".to_owned());
    });
}

#[test]
fn recovery_and_bounds() {
    // A node has no leader after healing.
    breaks(&[Recovers], |h, _| follow_nobody(h));
    // A healed group acknowledges nothing.
    breaks(&[Recovers], |h, _| {
        let (healed, _) = h.healing();
        for event in h.0.iter_mut().filter(|event| is_ok(event)) {
            if event.t > healed {
                event.what = unknown();
            }
        }
    });
    // Nothing is acknowledged during a fault of one minute.
    breaks(&[WritesContinue], |h, _| {
        pause(h, 60, FaultResult::Installed)
    });
    // The fault is too short to be checked.
    breaks(&[], |h, _| pause(h, 6, FaultResult::Installed));
    // The fault was skipped.
    breaks(&[], |h, _| pause(h, 60, FaultResult::Skipped));
    // Overlapping faults cause a loss of the majority.
    breaks(&[], |h, _| {
        h.push(0, start(QUORUM_LOSS, &[], FaultResult::Installed));
        pause(h, 60, FaultResult::Installed);
    });
    // A process exits unexpectedly.
    breaks(&[Bounded], |h, _| {
        h.push(0, exit());
    });
    // File descriptors and terms are exactly at their limits.
    breaks(&[], |h, options| {
        h.views(0, |_, table| set(table, "procFds", 40));
        options.limits.fds = Some(40);
        options.limits.terms_per_minute = Some(2);
    });
    // A node exceeds the limit of file descriptors by one.
    breaks(&[Bounded], |h, options| {
        h.views(0, |_, table| set(table, "procFds", 41));
        options.limits.fds = Some(40);
    });
    // The run exceeds the limit of terms by one.
    breaks(&[Bounded], |_, options| {
        options.limits.terms_per_minute = Some(1)
    });
}

fn follow_nobody(h: &mut History) {
    let (_, at) = h.healing();
    h.views(at, |node, table| {
        if node == "n1" {
            set(table, "raftLeader", "");
        }
    });
}

/// Appends a pause that leaves a majority.
fn pause(h: &mut History, seconds: u64, result: FaultResult) {
    h.push(0, start("pause", &[(MAJORITY, KEPT)], result));
    h.push(seconds, end("pause"));
}

#[test]
fn insufficient_coverage_is_inconclusive() {
    let have = check(&good().0, &options()).coverage;
    let floor = Floor {
        acknowledged: have.acknowledged,
        refused: have.refused,
        unknown: have.unknown,
        observations: have.observations,
        last_drains: have.last_drains,
        leader_changes: 2,
        boots: 5,
        dumps: 3,
        faults: 2,
        all_faults: true,
    };
    let judged = |history: &History, floor| check(&history.0, &Options { floor, ..options() });
    assert_eq!(judged(&good(), floor).verdict(), Verdict::Held);
    let raise: [fn(&mut Floor); 9] = [
        |floor| floor.acknowledged += 1,
        |floor| floor.refused += 1,
        |floor| floor.unknown += 1,
        |floor| floor.observations += 1,
        |floor| floor.last_drains += 1,
        |floor| floor.leader_changes += 1,
        |floor| floor.boots += 1,
        |floor| floor.dumps += 1,
        |floor| floor.faults += 1,
    ];
    for raise in raise {
        let mut higher = floor;
        raise(&mut higher);
        let report = judged(&good(), higher);
        assert_eq!(report.short.len(), 1, "{higher:?}: {report}");
        assert!(!report.is_green());
    }
    let mut skipped = good();
    skipped.insert(0, start("D19", &[], FaultResult::Skipped));
    assert!(!judged(&skipped, floor).is_green());
    // A violation takes precedence over insufficient coverage.
    let mut broken = good();
    broken.dump("n1").hashes[3] ^= 1;
    let refused = 1000;
    let report = judged(&broken, Floor { refused, ..floor });
    assert_eq!((report.verdict(), report.short.len()), (Verdict::Broken, 1));
}

/// The truncated history also lacks its final drains, which this test ignores.
#[test]
fn a_history_that_ends_before_the_nodes_catch_up_is_inconclusive() {
    let short = |history: &History| {
        let report = check(&history.0, &Options::default());
        report.short.join("; ")
    };
    let mut history = good();
    let (_, healing) = history.healing();
    history.0.truncate(healing + 1);
    let why = short(&history);
    assert!(why.contains("undisturbed for only 0 ms"), "{why}");

    let mut history = good();
    follow_nobody(&mut history);
    let why = short(&history);
    assert!(why.contains("never caught up"), "{why}");
}

#[test]
fn a_log_that_ends_earlier_than_before_counts_as_a_truncation() {
    let mut history = good();
    let before = check(&history.0, &options()).coverage.truncations;
    let last = history.last_view("n0");
    let appended = number(history.table(last), "raftAppended");
    set(history.table(last), "raftAppended", appended - 1);
    let after = check(&history.0, &options()).coverage.truncations;
    assert_eq!(after, before + 1);
}

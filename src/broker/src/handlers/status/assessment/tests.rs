use std::collections::BTreeSet;

use quorumlog_client::status::{
    DiskReport, GroupReport, LeaderReport, LinkReport, LogReport, ProgramReport, Replica, Tail,
};
use quorumlog_raft::Role;

use super::*;

/// Builds a group with one letter per node: `L` leader, `R` leader that rejects sends, `O` old
/// leader, `M` master without enough slaves, `f` follower, `b` behind, `d` full disk, `s`
/// slave, `x` damaged, `c` wrong clock, `w` witness, `r` resyncing, `p` replaying, `-`
/// unreachable.
fn group(letters: &str) -> Vec<Member> {
    let replica = |(at, letter)| Replica {
        name: format!("n{at}"),
        in_sync: "fdscwrp".contains(letter),
        ..Replica::default()
    };
    let running = letters.char_indices().filter(|(_, letter)| *letter != '-');
    let running: BTreeSet<_> = running.map(|(at, _)| format!("n{at}")).collect();
    let member = |(at, letter): (usize, char)| Member {
        name: format!("n{at}"),
        label: format!("n{at}"),
        broker_id: None,
        address: None,
        votes: letter != 's',
        is_witness: letter == 'w',
        in_maintenance: false,
        report: (letter != '-').then(|| NodeReport {
            name: format!("n{at}"),
            label: format!("n{at}"),
            master_slave: letters.contains('M') || letters == "-s",
            witness: (letter == 'w').then(Tail::default),
            role: if letter.is_uppercase() {
                Role::Leader
            } else {
                Role::Follower
            },
            term: u64::from(letter != 'O'),
            ready: letter != 'p',
            needs_resync: letter == 'r',
            links: LinkReport {
                reaches: running.clone(),
                ..LinkReport::default()
            },
            leading: LeaderReport {
                lacks_slaves: letter == 'M',
                refuses: (letter == 'R').then(|| "of a test".to_string()),
                replicas: letters
                    .char_indices()
                    .filter(|(other, _)| *other != at)
                    .map(replica)
                    .collect(),
                ..LeaderReport::default()
            },
            log: LogReport {
                first_position: u64::from(letter == 'w'),
                end_position: u64::from(letter != 'b'),
                ..LogReport::default()
            },
            disk: DiskReport {
                disk_full: letter == 'd',
                disk_bytes: Some(1 << 30),
                damaged_segments: u64::from(letter == 'x'),
                ..DiskReport::default()
            },
            program: ProgramReport {
                clock_skew_ms: Some(if letter == 'c' { -5_001 } else { 5_000 }),
                ..ProgramReport::default()
            },
            ..NodeReport::default()
        }),
    };
    letters.char_indices().map(member).collect()
}

#[test]
fn the_summary_states_the_problem_and_the_action() {
    assert_eq!(
        assess(&group("fLf")).to_string(),
        "healthy: n1 leads, 3 of 3 in sync"
    );
    for (letters, begins) in [
        ("L", "healthy: n0 leads, 1 of 1 in sync"),
        (
            "M",
            "degraded: n0 accepts writes, 1 of 1 in sync; sends return SLAVE_NOT_AVAILABLE.",
        ),
        (
            "Lfx",
            "degraded: n0 leads, 2 of 3 in sync; n2 has a damaged log.",
        ),
        (
            "Lfc",
            "degraded: n0 leads, 3 of 3 in sync; n2 has a system clock that differs from \
             group wall time. Check",
        ),
        (
            "Lf-",
            "degraded: n0 leads, 2 of 3 in sync; n2 is unreachable. Start n2, or",
        ),
        (
            "LfO",
            "degraded: n0 leads, 2 of 3 in sync; n2 is behind. Stop no other node",
        ),
        (
            "Lbdf-",
            "degraded: n0 leads, 3 of 5 in sync; n4 is unreachable; n2 has a full disk; n1 is \
             behind. Start n4",
        ),
        (
            "Rdd",
            "unavailable: writes are refused because of a test; n1 and n2 have full disks. \
             Free disk space on n1 and n2.",
        ),
        (
            "R--",
            "unavailable: writes are refused because the majority is lost (1 of 3 nodes, 2 \
             are needed); n1 and n2 are unreachable",
        ),
        (
            "-f-s",
            "unavailable: writes are refused because the majority is lost (1 of 3",
        ),
        (
            "-bw",
            "unavailable: writes are refused because no running data node has the log before",
        ),
        ("Lfw", "healthy: n0 leads, 3 of 3 in sync"),
        ("Lrw", "degraded: n0 leads, 3 of 3 in sync; n1 is resyncing"),
        ("Lrf", "degraded: n0 leads, 3 of 3 in sync; n1 is resyncing"),
        ("Lpw", "degraded: n0 leads, 2 of 3 in sync; n1 is behind"),
        ("Lww", "degraded: n0 leads, 3 of 3 in sync; only one voter"),
        ("-fw", "unavailable: writes are refused because no leader"),
        (
            "-ff",
            "unavailable: writes are refused because no leader is reachable; n0 is \
             unreachable.",
        ),
        (
            "-s",
            "unavailable: writes are refused because there is no master; n0 is unreachable.",
        ),
    ] {
        let sentence = assess(&group(letters)).to_string();
        assert!(sentence.starts_with(begins), "{letters}: {sentence}");
    }
}

#[test]
fn a_refusal_keeps_its_code_unless_an_older_leader_sends_only_the_text() {
    let mut members = group("Rff");
    let cause = |members: &[Member]| assess(members).reasons[0].values["cause"].clone();
    assert_eq!(cause(&members)["code"], "other");
    assert_eq!(cause(&members)["text"], "of a test");
    let leader = members[0].report.as_mut().unwrap();
    leader.leading.refuses = Some(leader.record(reasons::read_only()));
    assert_eq!(cause(&members)["code"], "read_only");
}

#[test]
fn a_witness_that_passes_its_tail_is_no_reason_for_a_recovery() {
    let mut members = group("ffw");
    members[0].report.as_mut().unwrap().log.end_position = 400;
    let receiver = members[1].report.as_mut().unwrap();
    receiver.leader = Some("n2".into());
    receiver.links.callers.insert("n2".into());
    let witness = members[2].report.as_mut().unwrap();
    witness.log.end_position = 501;
    witness.links.reaches.clear();
    witness.witness.as_mut().unwrap().is_passing = true;
    let health = assess(&members).to_string();
    assert!(
        health.contains("to a data node (500 bytes are left)"),
        "{health}"
    );
    assert!(!health.contains("recover"), "{health}");
    assert!(health.contains("n2 cannot connect to n0"), "{health}");
    assert!(!health.contains("n2 cannot connect to n1"), "{health}");
}

#[test]
fn a_remote_replica_degrades_the_group_only_with_a_long_lag() {
    for (lag, state) in [(0.5, State::Healthy), (61.0, State::Degraded)] {
        let mut members = group("Lffb");
        let remote = &mut members[0].report.as_mut().unwrap().leading.replicas[2];
        (remote.is_remote, remote.lag_bytes, remote.lag_seconds) = (true, Some(7), Some(lag));
        let health = assess(&members);
        assert_eq!(health.state, state);
        assert!(
            health.summary.contains("n3 lags by 7 bytes and"),
            "{health}"
        );
    }
}

#[test]
fn a_remote_replica_with_an_unknown_lag_time_is_judged_by_its_bytes() {
    for (bytes, state) in [
        (Some(7), State::Healthy),
        (Some(2 << 20), State::Degraded),
        (None, State::Degraded),
    ] {
        let mut members = group("Lffb");
        let remote = &mut members[0].report.as_mut().unwrap().leading.replicas[2];
        (remote.is_remote, remote.lag_bytes, remote.lag_seconds) = (true, bytes, None);
        let health = assess(&members);
        assert_eq!(health.state, state);
        assert!(health.summary.contains("an unknown"), "{health}");
    }
}

#[test]
fn a_follower_that_responds_to_all_nodes_is_not_unreachable() {
    for (reaching, expected) in [(0, true), (1, true), (2, false)] {
        let mut members = group("Lf-");
        for member in &mut members[..reaching] {
            member
                .report
                .as_mut()
                .unwrap()
                .links
                .reaches
                .insert("n2".into());
        }
        let Health { state, summary, .. } = assess(&members);
        assert_eq!(state, State::Degraded);
        assert_eq!(summary.contains("n2 is unreachable"), expected, "{summary}");
    }
}

#[test]
fn a_remote_replica_that_responds_to_the_leader_is_not_unreachable() {
    // Columns: whether the leader reaches the replica, whether the replica has a connection to the
    // leader, the age of its last response in ms, and whether it is unreachable.
    for (is_reached, is_calling, age_ms, expected) in [
        (true, true, None, false),
        (false, true, Some(4_000), false),
        (false, true, Some(11_000), true),
        (false, true, None, true),
        (false, false, Some(100), true),
    ] {
        let mut members = group("Lff-");
        members[3].votes = false;
        let leader = members[0].report.as_mut().unwrap();
        leader.leading.replicas[2].is_remote = true;
        leader.leading.replicas[2].last_answer_ms = age_ms;
        leader
            .links
            .reaches
            .extend(is_reached.then(|| "n3".to_string()));
        leader
            .links
            .callers
            .extend(is_calling.then(|| "n3".to_string()));
        let health = assess(&members);
        assert_eq!(health.state, State::Degraded);
        let summary = health.summary;
        assert_eq!(summary.contains("n3 is unreachable"), expected, "{summary}");
        assert!(expected || !summary.contains("cannot connect"), "{summary}");
    }
}

#[test]
fn only_the_latest_common_digest_decides_whether_a_state_differs() {
    for (digests, state) in [
        ([(5, 50), (9, 91)], State::Degraded),
        ([(1, 10), (5, 51)], State::Degraded),
        ([(5, 51), (9, 90)], State::Healthy),
        ([(1, 10), (12, 0)], State::Healthy),
    ] {
        let mut members = group("Lff");
        members[0].report.as_mut().unwrap().digests = [(5, 50), (9, 90)].into();
        members[2].report.as_mut().unwrap().digests = digests.into();
        assert_eq!(assess(&members).state, state, "{digests:?}");
    }
}

#[test]
fn a_majority_that_stays_empty_is_not_awaited() {
    // Columns: the group, the time since the start of its nodes in ms, and whether waiting is futile.
    for (letters, uptime_ms, expected) in [
        ("frr", 11_000, true),
        ("frr", 1_000, false),
        ("fr-", 11_000, false),
        ("rrr", 11_000, false),
    ] {
        let mut members = group(letters);
        for own in members.iter_mut().flat_map(|member| &mut member.report) {
            own.program.now_ms = uptime_ms;
            own.log.appended = (!own.needs_resync).then_some(7);
        }
        let sentence = assess(&members).to_string();
        let is_futile = sentence.contains("n1 and n2 have lost their data");
        assert_eq!(is_futile, expected, "{letters}: {sentence}");
    }
}

/// Returns the report that n1 collects. All nodes follow n0 if it leads.
fn report_of(mut members: Vec<Member>) -> GroupReport {
    let leader = leader(&members).map(|leader| leader.name.clone());
    for own in members.iter_mut().flat_map(|member| &mut member.report) {
        own.leader = leader.clone();
    }
    GroupReport {
        health: assess(&members),
        cluster: String::new(),
        group: String::new(),
        mode: String::new(),
        seen_from: "n1".into(),
        leader,
        members,
        notes: Vec::new(),
    }
}

#[test]
fn a_voter_can_be_spared_only_while_all_voters_are_in_sync_and_connected() {
    let spares = |members| report_of(members).can_spare_any_voter();
    for letters in ["Lff", "Lfw", "Lfc"] {
        assert!(spares(group(letters)), "{letters}");
    }
    for letters in ["Lf-", "Lfb", "Lfr", "Lfd", "Lfx", "Lpw", "Rff", "-ff"] {
        assert!(!spares(group(letters)), "{letters}");
    }
    let (mut cut, mut maintained) = (group("Lff"), group("Lff"));
    cut[1].report.as_mut().unwrap().links.reaches.remove("n2");
    maintained[2].in_maintenance = true;
    assert!(!spares(cut) && !spares(maintained));
}

#[test]
fn a_node_is_bypassed_only_if_a_peer_names_a_leader_that_it_does_not_follow() {
    for letters in ["Lff", "-f-", "-ff"] {
        assert!(!report_of(group(letters)).is_bypassed(), "{letters}");
    }
    let mut cut_from_leader = group("-ff");
    cut_from_leader[2]
        .report
        .as_mut()
        .unwrap()
        .links
        .active_leader = Some("n0".into());
    assert!(report_of(cut_from_leader).is_bypassed());
}

#[test]
fn the_verdict_blames_the_slow_end_of_the_links() {
    // Each follower is `f`ast, makes sends `w`ait, or has a slow `l`ink or a slow `d`isk.
    for (letters, speeds, expected) in [
        (
            "Lff",
            "lf",
            "degraded: n0 leads, 3 of 3 in sync; n1 is slow",
        ),
        (
            "Lff",
            "dd",
            "degraded: n0 leads, 3 of 3 in sync; n1 and n2 are slow",
        ),
        (
            "Lp-",
            "ll",
            "degraded: n0 leads, 2 of 3 in sync; n0 is slow to reach any replica",
        ),
        (
            "Lf",
            "l",
            "degraded: n0 leads, 2 of 2 in sync; the link from n0 to n1 is slow",
        ),
        (
            "Lff",
            "wf",
            "degraded: n0 leads, 3 of 3 in sync; sends wait for n1",
        ),
        (
            "Lf",
            "w",
            "healthy: n0 leads, 2 of 2 in sync; sends wait for n1",
        ),
        ("Lff", "ff", "healthy: n0 leads, 3 of 3 in sync"),
    ] {
        let mut members = group(letters);
        let leader = members[0].report.as_mut().unwrap();
        for (replica, letter) in leader.leading.replicas.iter_mut().zip(speeds.chars()) {
            replica.label = replica.name.clone();
            replica.is_slow = "ld".contains(letter);
            replica.is_awaited = letter == 'w';
            replica.has_slow_link = letter == 'l';
            replica.wait_ms = Some(if replica.is_slow { 900 } else { 0 });
        }
        let health = assess(&members).to_string();
        assert_eq!(
            health.split(". ").next(),
            Some(expected),
            "{letters} {speeds}"
        );
    }
}

#[test]
fn a_master_counts_the_slaves_that_have_never_joined() {
    let mut members = group("L");
    let master = members[0].report.as_mut().unwrap();
    (
        master.master_slave,
        master.total_replicas,
        master.leading.in_sync,
    ) = (true, 3, Some(1));
    assert_eq!(master.intended_replicas(), 3);
    let expected = "degraded: n0 accepts writes, 1 of 3 in sync; totalReplicas expects 2 more \
                    slave(s); new messages have only one copy";
    assert!(assess(&members).to_string().starts_with(expected));
}

use super::*;

const LEASE: Duration = Duration::from_millis(300);

fn answered(since_ms: Option<u64>, has_majority_lease: bool) -> Quorum {
    Quorum {
        since: since_ms.map(Duration::from_millis),
        has_majority_lease,
    }
}

#[test]
fn the_gate_opens_only_for_a_ready_leader_with_a_fresh_lease() {
    let since = |ms| answered(Some(ms), true);
    let leading = GateInput {
        role: Role::Leader,
        leader: Some(1),
        ready: true,
        quorum: since(50),
        lease: LEASE,
        alone: false,
        transfer_started: false,
        stopping: false,
    };
    let not_leader = |leader| Err(Refusal::NotLeader { leader });
    let no_lease = |since_ms| {
        Err(Refusal::NoLease {
            since_ms,
            lease_ms: 300,
        })
    };
    let table = [
        (leading, Ok(())),
        (
            GateInput {
                stopping: true,
                ..leading
            },
            Err(Refusal::Stopping),
        ),
        (
            GateInput {
                role: Role::Follower,
                leader: Some(2),
                ..leading
            },
            not_leader(Some(2)),
        ),
        (
            GateInput {
                role: Role::Candidate,
                leader: None,
                ..leading
            },
            not_leader(None),
        ),
        (
            GateInput {
                role: Role::Stopped,
                leader: None,
                ..leading
            },
            not_leader(None),
        ),
        (
            GateInput {
                quorum: since(299),
                ..leading
            },
            Ok(()),
        ),
        (
            GateInput {
                quorum: since(300),
                ..leading
            },
            no_lease(300),
        ),
        (
            GateInput {
                quorum: since(1000),
                ..leading
            },
            no_lease(1000),
        ),
        // A lost lease is reported in preference to `NotReady`, because it is the cause.
        (
            GateInput {
                quorum: since(1000),
                ready: false,
                ..leading
            },
            no_lease(1000),
        ),
        (
            GateInput {
                quorum: answered(None, false),
                ..leading
            },
            no_lease(300),
        ),
        (
            GateInput {
                quorum: answered(None, false),
                ready: false,
                ..leading
            },
            Err(Refusal::NotReady),
        ),
        (
            GateInput {
                ready: false,
                ..leading
            },
            Err(Refusal::NotReady),
        ),
        (
            GateInput {
                quorum: answered(None, false),
                alone: true,
                ..leading
            },
            Ok(()),
        ),
        (
            GateInput {
                quorum: answered(None, false),
                alone: true,
                ready: false,
                ..leading
            },
            Err(Refusal::NotReady),
        ),
    ];
    for (input, expected) in table {
        assert_eq!(lead(&input), expected, "{input:?}");
    }
}

#[test]
fn reads_are_rejected_without_a_read_lease_and_during_a_transfer() {
    let since = |ms| answered(Some(ms), true);
    let leading = GateInput {
        role: Role::Leader,
        leader: Some(1),
        ready: true,
        quorum: since(149),
        lease: LEASE,
        alone: false,
        transfer_started: false,
        stopping: false,
    };
    let no_lease = |since_ms| {
        Err(Refusal::NoLease {
            since_ms,
            lease_ms: 150,
        })
    };
    let gave_away = GateInput {
        transfer_started: true,
        ..leading
    };
    let old = |ms| GateInput {
        quorum: answered(Some(ms), false),
        ..leading
    };
    let unheard = GateInput {
        quorum: answered(None, false),
        ..leading
    };
    let alone = GateInput {
        alone: true,
        ..unheard
    };
    let follower = GateInput {
        role: Role::Follower,
        leader: Some(2),
        ..gave_away
    };
    let new = GateInput {
        ready: false,
        ..unheard
    };
    // Columns: input, expected result of a read, expected result of a write.
    let table = [
        (leading, Ok(()), Ok(())),
        (old(150), no_lease(150), Ok(())),
        (old(299), no_lease(299), Ok(())),
        (unheard, lead(&unheard), lead(&unheard)),
        (alone, Ok(()), Ok(())),
        (new, Err(Refusal::NotReady), Err(Refusal::NotReady)),
        (gave_away, Err(Refusal::NotReady), Err(Refusal::NotReady)),
        (
            follower,
            lead(&follower),
            lead(&leading).and(lead(&follower)),
        ),
    ];
    for (input, of_a_read, of_a_write) in table {
        assert_eq!(read(&input), of_a_read, "{input:?}");
        assert_eq!(lead(&input), of_a_write, "{input:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_open_gate_is_cached_for_a_millisecond() {
    let last_open = LastOpen::new();
    let shut = || Err(Refusal::Stopping);
    last_open.check(WriteKind::State, || Ok(())).unwrap();
    assert_eq!(last_open.check(WriteKind::State, shut), shut());
    last_open.check(WriteKind::Messages, || Ok(())).unwrap();
    tokio::time::advance(Duration::from_micros(999)).await;
    assert_eq!(last_open.check(WriteKind::Messages, shut), Ok(()));
    assert_eq!(last_open.check(WriteKind::State, shut), Ok(()));
    tokio::time::advance(Duration::from_micros(1)).await;
    assert_eq!(last_open.check(WriteKind::Messages, shut), shut());
}

#[test]
fn a_full_disk_accepts_replicated_entries_down_to_half_of_the_reserve() {
    for (free, accepts, refuses) in [
        (1600, Some(WriteKind::Messages), false),
        (1599, Some(WriteKind::State), false),
        (1200, Some(WriteKind::State), false),
        (1199, Some(WriteKind::Reclaim), false),
        (800, Some(WriteKind::Reclaim), false),
        (799, None, true),
        (0, None, true),
    ] {
        let disk = SpaceLevel::default().update(free, 1600);
        assert_eq!(
            (disk.accepts(), disk.refuse_entries),
            (accepts, refuses),
            "{free}"
        );
    }
    let unlimited = SpaceLevel::default().update(0, 0);
    assert_eq!(unlimited.accepts(), Some(WriteKind::Messages));
}

#[test]
fn a_full_disk_opens_again_only_with_a_margin() {
    let reserve = 1600;
    let mut disk = SpaceLevel::default().update(5000, reserve);
    for (free, full) in [
        (1600, false),
        (1599, true),
        (1600, true),
        (1699, true),
        (1700, false),
        (1600, false),
    ] {
        disk = disk.update(free, reserve);
        assert_eq!((disk.free, disk.refuse_messages), (free, full));
    }
}

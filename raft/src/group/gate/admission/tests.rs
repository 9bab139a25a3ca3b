use super::*;

const LEASE: Duration = Duration::from_millis(300);

/// Returns the input of a ready leader whose majority responded `since_ms` ago, if ever.
fn leader(since_ms: Option<u64>, has_majority_lease: bool) -> GateInput {
    GateInput {
        role: Role::Leader,
        leader: Some(1),
        ready: true,
        quorum: Quorum {
            since: since_ms.map(Duration::from_millis),
            has_majority_lease,
        },
        lease: LEASE,
        alone: false,
        transfer_started: false,
        stopping: false,
    }
}

fn with(mut input: GateInput, change: impl Fn(&mut GateInput)) -> GateInput {
    change(&mut input);
    input
}

fn no_lease(since_ms: u64, lease_ms: u64) -> Result<(), Refusal> {
    Err(Refusal::NoLease { since_ms, lease_ms })
}

#[test]
fn the_gate_opens_only_for_a_ready_leader_with_a_fresh_lease() {
    let since = |ms| leader(Some(ms), true);
    let unheard = leader(None, false);
    let stopping = with(since(50), |gate| gate.stopping = true);
    let alone = with(unheard, |gate| gate.alone = true);
    let new = |input| with(input, |gate| gate.ready = false);
    let other = |role, leader| with(since(50), |gate| (gate.role, gate.leader) = (role, leader));
    let not_leader = |leader| Err(Refusal::NotLeader { leader });
    let table = [
        (since(50), Ok(())),
        (stopping, Err(Refusal::Stopping)),
        (other(Role::Follower, Some(2)), not_leader(Some(2))),
        (other(Role::Candidate, None), not_leader(None)),
        (other(Role::Stopped, None), not_leader(None)),
        (since(299), Ok(())),
        (since(300), no_lease(300, 300)),
        (since(1000), no_lease(1000, 300)),
        // A lost lease is reported in preference to `NotReady`, because it is the cause.
        (new(since(1000)), no_lease(1000, 300)),
        (unheard, no_lease(300, 300)),
        (new(unheard), Err(Refusal::NotReady)),
        (new(since(50)), Err(Refusal::NotReady)),
        (alone, Ok(())),
        (new(alone), Err(Refusal::NotReady)),
    ];
    for (input, expected) in table {
        assert_eq!(lead(&input), expected, "{input:?}");
    }
}

#[test]
fn reads_are_rejected_without_a_read_lease_and_during_a_transfer() {
    let leading = leader(Some(149), true);
    let unheard = leader(None, false);
    let gave_away = with(leading, |gate| gate.transfer_started = true);
    let alone = with(unheard, |gate| gate.alone = true);
    let follower = GateInput {
        role: Role::Follower,
        leader: Some(2),
        ..gave_away
    };
    let new = with(unheard, |gate| gate.ready = false);
    // Columns: input, expected result of a read, expected result of a write.
    let table = [
        (leading, Ok(()), Ok(())),
        (leader(Some(150), false), no_lease(150, 150), Ok(())),
        (leader(Some(299), false), no_lease(299, 150), Ok(())),
        (unheard, lead(&unheard), lead(&unheard)),
        (alone, Ok(()), Ok(())),
        (new, Err(Refusal::NotReady), Err(Refusal::NotReady)),
        (gave_away, Err(Refusal::NotReady), Err(Refusal::NotReady)),
        (follower, lead(&follower), lead(&follower)),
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

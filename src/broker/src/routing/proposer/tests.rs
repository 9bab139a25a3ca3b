use futures_util::FutureExt;
use parking_lot::Mutex;
use quorumlog_raft::{EntryId, Refusal};
use quorumlog_store::format::entry::encode_outcomes;
use tokio::sync::mpsc;

use super::*;

/// A log whose entries are completed by the test.
struct FakeLog {
    refuse: Mutex<Option<Refusal>>,
    /// Makes proposals hang without being accepted or refused.
    stuck: Mutex<bool>,
    round_trip: Mutex<Duration>,
    proposed: mpsc::UnboundedSender<Proposed>,
}

struct Proposed {
    payload: Bytes,
    complete: oneshot::Sender<Result<Bytes, ProposeError>>,
}

impl ProposalSink for Arc<FakeLog> {
    fn propose(
        &self,
        payload: Bytes,
        _: WriteKind,
    ) -> BoxFuture<'_, Result<PendingEntry, ProposeError>> {
        if let Some(refusal) = self.refuse.lock().clone() {
            return async move { Err(ProposeError::Refused(refusal)) }.boxed();
        }
        if *self.stuck.lock() {
            return std::future::pending().boxed();
        }
        let (complete, completed) = oneshot::channel();
        self.proposed.send(Proposed { payload, complete }).unwrap();
        let outcome = completed.map(|result| {
            let id = EntryId::default();
            let stopped = || Err(ProposeError::Unknown("the node stopped".to_string()));
            let result = result.unwrap_or_else(|_| stopped())?;
            Ok(Done { id, result })
        });
        async move { Ok(outcome.boxed()) }.boxed()
    }

    fn round_trip(&self) -> Duration {
        *self.round_trip.lock()
    }
}

struct Rig {
    log: Arc<FakeLog>,
    proposer: Proposer,
    _tasks: Tasks,
    proposed: mpsc::UnboundedReceiver<Proposed>,
}

fn rig() -> Rig {
    let (sender, proposed) = mpsc::unbounded_channel();
    let log = Arc::new(FakeLog {
        refuse: Mutex::new(None),
        stuck: Mutex::new(false),
        round_trip: Mutex::default(),
        proposed: sender,
    });
    let tasks = Tasks::new(|reason| panic!("{reason}"));
    let stages = Arc::new(WriteStages::new(Default::default()));
    Rig {
        proposer: Proposer::new(log.clone(), Box::new(|| 0), None, stages, &tasks),
        _tasks: tasks,
        log,
        proposed,
    }
}

type PendingOutcome = oneshot::Receiver<Result<WriteOutcome, Failure>>;

impl Rig {
    fn submit_until(&self, deadline: Instant, name: &str) -> PendingOutcome {
        let command = Command::DeleteTopic {
            name: name.to_string(),
        };
        let (sender, receiver) = oneshot::channel();
        // A test may drop the receiver.
        let done = move |_, written: Result<Written, _>| {
            drop(sender.send(written.map(|written| written.outcome)));
        };
        self.proposer
            .submit(command.into(), None, Instant::now()..deadline, done);
        receiver
    }

    fn submit(&self, name: &str) -> PendingOutcome {
        self.submit_until(Instant::now() + Duration::from_secs(60), name)
    }

    /// Takes all slots in flight, so that further writes wait.
    async fn fill(&mut self) -> Vec<Proposed> {
        let mut taken = Vec::new();
        for _ in 0..IN_FLIGHT_MAX {
            drop(self.submit("f"));
            taken.push(self.next().await);
        }
        taken
    }

    async fn next(&mut self) -> Proposed {
        let next = tokio::time::timeout(Duration::from_secs(20), self.proposed.recv());
        next.await.expect("an entry is proposed").unwrap()
    }
}

/// Encodes one outcome for each queue offset.
fn stored(offsets: impl IntoIterator<Item = i64>) -> Bytes {
    let outcomes: Vec<WriteOutcome> = offsets
        .into_iter()
        .map(|queue_offset| WriteOutcome::Stored {
            queue: 0,
            queue_offset,
            position: 0,
            duplicate: false,
        })
        .collect();
    encode_outcomes(&outcomes)
}

async fn offset_of(receiver: PendingOutcome) -> i64 {
    match receiver.await.unwrap() {
        Ok(WriteOutcome::Stored { queue_offset, .. }) => queue_offset,
        other => panic!("{other:?}"),
    }
}

fn in_ms(ms: u64) -> Instant {
    Instant::now() + Duration::from_millis(ms)
}

#[tokio::test(start_paused = true)]
async fn writes_are_batched_only_while_the_in_flight_limit_is_reached() {
    let mut rig = rig();
    let mut alone = Vec::new();
    let mut taken = Vec::new();
    for n in 0..IN_FLIGHT_MAX {
        alone.push(rig.submit(&format!("alone{n}")));
        taken.push(rig.next().await);
    }
    let gathered: Vec<PendingOutcome> = (0..3).map(|n| rig.submit(&format!("g{n}"))).collect();
    assert!(rig.proposed.recv().now_or_never().is_none());
    for (n, entry) in taken.into_iter().enumerate() {
        entry.complete.send(Ok(stored([n as i64]))).unwrap();
    }
    for (n, receiver) in alone.into_iter().enumerate() {
        assert_eq!(offset_of(receiver).await, n as i64);
    }
    let entry = rig.next().await;
    entry.complete.send(Ok(stored([10, 11, 12]))).unwrap();
    for (n, receiver) in gathered.into_iter().enumerate() {
        assert_eq!(
            offset_of(receiver).await,
            10 + n as i64,
            "in submission order"
        );
    }
}

#[tokio::test(start_paused = true)]
async fn a_batch_is_sealed_at_its_write_limit() {
    let mut rig = rig();
    let first = rig.fill().await;
    let receiver: Vec<PendingOutcome> = (0..BATCH_WRITES + 1).map(|_| rig.submit("t")).collect();
    // Dropping an entry fails it as unknown and frees its slot in flight.
    drop(first);
    let entry = rig.next().await;
    entry
        .complete
        .send(Ok(stored(0..BATCH_WRITES as i64)))
        .unwrap();
    let last = rig.next().await;
    last.complete.send(Ok(stored([-1]))).unwrap();
    let mut offsets = Vec::new();
    for receiver in receiver {
        offsets.push(offset_of(receiver).await);
    }
    let mut expected: Vec<i64> = (0..BATCH_WRITES as i64).collect();
    expected.push(-1);
    assert_eq!(offsets, expected);
}

#[tokio::test(start_paused = true)]
async fn a_refused_proposal_refuses_its_writes_and_frees_its_slot() {
    let mut rig = rig();
    *rig.log.refuse.lock() = Some(Refusal::NotLeader { leader: Some(2) });
    for n in 0..IN_FLIGHT_MAX + 1 {
        let outcome = rig.submit(&format!("r{n}")).await.unwrap();
        assert!(matches!(outcome, Err(Failure::NotLeader { .. })));
    }
    *rig.log.refuse.lock() = None;
    let receiver = rig.submit("after");
    rig.next().await.complete.send(Ok(stored([5]))).unwrap();
    assert_eq!(offset_of(receiver).await, 5);
}

#[tokio::test(start_paused = true)]
async fn an_unknown_entry_makes_all_its_writes_unknown() {
    let mut rig = rig();
    let receiver = rig.submit("u");
    let lost = ProposeError::Unknown("leadership was lost".to_string());
    rig.next().await.complete.send(Err(lost)).unwrap();
    let outcome = receiver.await.unwrap();
    let refusal = outcome.unwrap_err();
    assert!(!refusal.is_definite());
    assert_eq!(refusal.to_string(), "leadership was lost");
}

#[tokio::test(start_paused = true)]
async fn a_deadline_makes_a_proposed_write_unknown_and_refuses_a_queued_write() {
    let mut rig = rig();
    let patient = rig.submit("patient");
    let mut taken = vec![rig.next().await];
    let proposed = rig.submit_until(in_ms(50), "proposed");
    taken.push(rig.next().await);
    while taken.len() < IN_FLIGHT_MAX {
        drop(rig.submit_until(in_ms(60_000), "filler"));
        taken.push(rig.next().await);
    }
    let gathering = rig.submit_until(in_ms(100), "gathering");
    let neighbour = rig.submit("neighbour");
    assert!(matches!(proposed.await.unwrap(), Err(Failure::Unknown(_))));
    assert!(matches!(gathering.await.unwrap(), Err(Failure::Busy(_))));
    assert!(matches!(
        neighbour.await.unwrap(),
        Err(Failure::Unavailable(_))
    ));
    taken.remove(0).complete.send(Ok(stored([7]))).unwrap();
    assert_eq!(offset_of(patient).await, 7, "a late entry still completes");
    assert!(
        rig.proposed.recv().now_or_never().is_none(),
        "a refused write is never proposed"
    );
}

#[tokio::test(start_paused = true)]
async fn the_entries_in_flight_follow_the_round_trip() {
    for (round_trip_us, name_bytes, expected) in [
        (0, 1, IN_FLIGHT_MAX),
        (1900, 1, IN_FLIGHT_MAX),
        (20_000, 1, 12),
        (900_000, 1, 32),
        (900_000, BATCH_BYTES, FULL_IN_FLIGHT_MAX),
    ] {
        let rig = rig();
        *rig.log.round_trip.lock() = Duration::from_micros(round_trip_us);
        for _ in 0..40 {
            drop(rig.submit(&"x".repeat(name_bytes)));
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        assert_eq!(rig.proposed.len(), expected, "{round_trip_us} {name_bytes}");
    }
}

#[tokio::test(start_paused = true)]
async fn writes_to_a_stuck_log_are_refused_at_their_deadline() {
    let mut rig = rig();
    *rig.log.stuck.lock() = true;
    let first = rig.submit_until(in_ms(50), "first");
    let second = rig.submit_until(in_ms(60), "second");
    assert!(matches!(first.await.unwrap(), Err(Failure::Busy(_))));
    // The second write shares the batch, and has 10 ms left.
    assert!(matches!(
        second.await.unwrap(),
        Err(Failure::Unavailable(_))
    ));
    *rig.log.stuck.lock() = false;
    let after = rig.submit("after");
    rig.next().await.complete.send(Ok(stored([3]))).unwrap();
    assert_eq!(offset_of(after).await, 3);
}

#[tokio::test(start_paused = true)]
async fn writes_are_refused_as_busy_beyond_the_waiting_bytes() {
    let mut rig = rig();
    let _taken = rig.fill().await;
    let big = "x".repeat(1024 * 1024);
    let mut waiting: Vec<PendingOutcome> = (0..66).map(|_| rig.submit(&big)).collect();
    let refused: Vec<_> = waiting
        .iter_mut()
        .filter_map(|receiver| receiver.try_recv().ok())
        .collect();
    assert!(!refused.is_empty());
    for outcome in refused {
        assert!(matches!(outcome, Err(Failure::Busy(_))), "{outcome:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn an_oversized_write_is_refused_without_its_batch() {
    let mut rig = rig();
    let taken = rig.fill().await;
    let before = rig.submit("before");
    let larger = rig.submit(&"x".repeat(MAX_PAYLOAD_BYTES));
    let after = rig.submit("after");
    let refused = larger.await.unwrap();
    assert!(
        matches!(refused, Err(Failure::TooLarge { .. })),
        "{refused:?}"
    );
    drop(taken);
    let entry = rig.next().await;
    assert!(
        entry.payload.len() < 100,
        "the entry holds only the two small writes"
    );
    entry.complete.send(Ok(stored([1, 2]))).unwrap();
    assert_eq!(offset_of(before).await, 1);
    assert_eq!(offset_of(after).await, 2);
}

#[tokio::test(start_paused = true)]
async fn a_command_waits_for_its_outcome() {
    let mut rig = rig();
    let deadline = in_ms(60_000);
    let command = Command::DeleteTopic {
        name: "t".to_string(),
    };
    let submitted = rig.proposer.command(deadline, &command);
    let complete = async {
        let entry = rig.proposed.recv().await.unwrap();
        assert!(!entry.payload.is_empty());
        let outcome = WriteOutcome::Command(CommandOutcome::NoSuchTopic);
        entry
            .complete
            .send(Ok(encode_outcomes(&[outcome])))
            .unwrap();
    };
    let (outcome, ()) = tokio::join!(submitted, complete);
    assert_eq!(outcome.unwrap(), CommandOutcome::NoSuchTopic);
}

#[test]
fn a_pop_overtakes_only_the_writes_of_streams() {
    let batch = |bytes| Batch {
        payload: vec![0; bytes].into(),
        writes: Vec::new(),
    };
    let mut queue = Queue::default();
    assert_eq!(queue.place(Source::Pop), None);
    queue.full.extend([WRITE_BYTES_MAX, 0, 0].map(batch));
    queue.waiting_bytes = WRITE_BYTES_MAX;
    assert_eq!(queue.place(Source::Stream), None);
    assert_eq!(queue.place(Source::Pop), Some(1), "the first has no room");
    assert_eq!(queue.place(Source::Leader), None);
    assert_eq!(queue.place(Source::Pop), None);
    queue.full.extend([0, 0].map(batch));
    queue.next();
    assert_eq!(queue.place(Source::Pop), Some(2), "the leader's batch");
}

#[tokio::test(start_paused = true)]
async fn overtaking_keeps_each_entry_intact_and_each_outcome_with_its_write() {
    // Each write of a stream seals its batch.
    let writes = [
        (Source::Stream, BATCH_BYTES),
        (Source::Stream, BATCH_BYTES),
        (Source::Pop, 1),
        (Source::Pop, 1),
        (Source::Leader, 1),
        (Source::Stream, BATCH_BYTES),
        (Source::Stream, BATCH_BYTES),
        (Source::Pop, 1),
    ];
    let command = |number: usize| Command::DeleteTopic {
        name: number.to_string().repeat(writes[number].1),
    };
    let mut rig = rig();
    let mut outcomes = Vec::new();
    for (number, (source, _)) in writes.into_iter().enumerate() {
        let (sender, receiver) = oneshot::channel();
        let handling = Handling {
            write_kind: write::kind_of(&command(number)),
            waits: false,
            source,
        };
        rig.proposer.enqueue(
            handling,
            Instant::now()..in_ms(60_000),
            command(number),
            |command, entry| entry.push_command(command),
            move |_, written| drop(sender.send(written.map(|written| written.outcome))),
        );
        outcomes.push(receiver);
    }
    for numbers in [vec![0_usize, 2, 3], vec![1], vec![4, 5, 7], vec![6]] {
        let entry = rig.next().await;
        let mut expected = EntryBuilder::new();
        for number in &numbers {
            expected.push_command(&command(*number));
        }
        assert!(entry.payload == expected.take(), "the entry of {numbers:?}");
        let offsets = numbers.iter().map(|number| *number as i64);
        entry.complete.send(Ok(stored(offsets))).unwrap();
    }
    for (number, outcome) in outcomes.into_iter().enumerate() {
        assert_eq!(offset_of(outcome).await, number as i64);
    }
    assert_eq!(rig.proposer.shared.queue.lock().waiting_bytes, 0);
}

/// A delayed message or a retry is submitted without the number of a write stream.
#[tokio::test(start_paused = true)]
async fn a_pop_overtakes_the_deliveries_of_pending_messages() {
    let rig = rig();
    let _outcomes = ["a", "b"].map(|name| rig.submit(&name.repeat(BATCH_BYTES)));
    let mut queue = rig.proposer.shared.queue.lock();
    assert_eq!(queue.full.len(), 2);
    assert_eq!(queue.place(Source::Pop), Some(0));
}

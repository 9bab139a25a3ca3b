//! Tests of the responses that follow from the results of a write's attempts.

use std::time::Duration;

use quorumlog_api::{
    AckRequest, BatchAckRequest, Caller, ClientRequest, ClientResponse, REPLY_WITHIN, SendRequest,
};
use tokio::sync::oneshot;
use tokio::time::advance;

use super::AttemptResult::{Applied, Lost, NotProposed, Returned};
use super::shares::TRANSIT_TIME;
use super::*;

const HOLD: Duration = Duration::from_secs(1);
const DONE: Outcome = Ok(ClientResponse::Done);

fn stream() -> Stream {
    Stream::new(7, Arc::default(), |refusal, _| refusal)
}

fn push(
    stream: &Stream,
    port: u16,
    body: ClientRequest,
    wire_bytes: usize,
) -> oneshot::Receiver<Outcome> {
    let (sender, outcome) = oneshot::channel();
    let request = Request {
        wire_bytes,
        caller: Caller {
            address: ([10, 0, 0, 1], port).into(),
            ..Caller::NODE
        },
        ..Request::new(body, Caller::NODE, Instant::now())
    };
    let responder = Box::new(sender);
    stream.push(OpenWrite::new(request, responder, Some(HOLD), None));
    outcome
}

fn send(stream: &Stream) -> oneshot::Receiver<Outcome> {
    send_from(stream, 1, 100)
}

fn send_from(stream: &Stream, port: u16, wire_bytes: usize) -> oneshot::Receiver<Outcome> {
    push(
        stream,
        port,
        ClientRequest::Send(SendRequest::default()),
        wire_bytes,
    )
}

fn command(stream: &Stream, port: u16, wire_bytes: usize) -> oneshot::Receiver<Outcome> {
    let body = ClientRequest::BatchAck(BatchAckRequest(Vec::new()));
    push(stream, port, body, wire_bytes)
}

fn open(stream: &Stream) -> PassId {
    let pass = stream.next_pass();
    stream.begin_pass(1, false);
    pass
}

/// Returns the number of each next attempt, and whether it is marked as a retry.
fn take(stream: &Stream) -> Vec<(u64, bool)> {
    let log_now = Deadline {
        generation: 0,
        ms: 0,
    };
    let mut attempts = Vec::new();
    assert!(stream.take(Instant::now(), log_now, &mut attempts));
    let describe = |attempt: &Arc<Request>| (attempt.id.unwrap().number, attempt.is_retry);
    attempts.iter().map(describe).collect()
}

#[tokio::test(start_paused = true)]
async fn a_write_is_refused_only_if_no_attempt_can_take_effect() {
    let refusal = Failure::ReplicasFull;
    let unknown = Failure::Unknown("lost".into());
    let lost = || Lost("lost".into());
    let refused = || NotProposed(Err(refusal.clone()));
    let stall = |is_lasting| Stall {
        is_lasting,
        refusal: refusal.clone(),
    };
    let returned = |is_lasting| Returned(Some(stall(is_lasting)));
    let now = Duration::ZERO;
    let never = REPLY_WITHIN;
    // The results of two attempts in flight, the outcome, and its time if no further pass opens.
    let table = [
        ([lost(), Applied(DONE)], DONE, now),
        ([refused(), Applied(DONE)], DONE, now),
        ([returned(true), Applied(DONE)], DONE, now),
        ([Applied(DONE), lost()], DONE, now),
        ([Returned(None), refused()], Err(refusal.clone()), now),
        ([refused(), returned(true)], Err(refusal.clone()), now),
        (
            [Returned(None), returned(false)],
            Err(refusal.clone()),
            HOLD,
        ),
        ([lost(), refused()], Err(unknown.clone()), never),
        ([lost(), returned(true)], Err(unknown.clone()), never),
        ([refused(), lost()], Err(unknown.clone()), never),
    ];
    for (results, expected, after) in table {
        let stream = stream();
        let begun = Instant::now();
        let mut outcome = send(&stream);
        let passes = [false, true].map(|is_retry| {
            let pass = open(&stream);
            assert_eq!(take(&stream), [(1, is_retry)]);
            pass
        });
        for (pass, result) in passes.into_iter().zip(results.clone()) {
            stream.record(pass, 1, result);
        }
        while outcome.is_empty() {
            advance(Duration::from_millis(100)).await;
            stream.expire(Instant::now(), Some(&stall(false)));
        }
        let seen = (outcome.try_recv().unwrap(), begun.elapsed());
        assert_eq!(seen, (expected, after), "{results:?}");
        assert!(stream.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_doubt_the_next_pass_starts_at_the_oldest_open_write() {
    let stream = stream();
    let _outcomes = [(); 4].map(|()| send(&stream));
    let first = open(&stream);
    assert_eq!(take(&stream).len(), 4);
    stream.record(first, 2, Applied(DONE));
    stream.record(first, 3, Returned(None));
    assert_eq!(stream.state.lock().cursor, None);
    let _later = send(&stream);
    open(&stream);
    assert_eq!(
        take(&stream),
        [(1, true), (3, false), (4, true), (5, false)]
    );
    // A doubt about an earlier pass is already covered.
    stream.record(first, 4, Lost(String::new()));
    assert_eq!(take(&stream), []);
}

#[tokio::test(start_paused = true)]
async fn a_write_without_a_slot_delays_only_its_connection() {
    let stream = stream();
    stream.set_window_max(32);
    let mut outcomes = Vec::from_iter((0..27).map(|_| send(&stream)));
    let pass = open(&stream);
    assert_eq!(take(&stream).len(), 26);
    // Only the oldest write holds the window.
    (2..=26).for_each(|number| stream.record(pass, number, Applied(DONE)));
    let _behind = command(&stream, 1, 100);
    assert_eq!(take(&stream), []);
    // The last two slots are for commands.
    let _others = [2, 3, 4, 5, 6].map(|port| send_from(&stream, port, 100));
    assert_eq!(take(&stream).len(), 4);
    let _command = command(&stream, 7, 100);
    assert_eq!(take(&stream), [(31, false)]);
    advance(REPLY_WITHIN - TRANSIT_TIME).await;
    assert_eq!(take(&stream), []);
    let refused = outcomes.pop().unwrap().try_recv().unwrap();
    assert!(matches!(refused, Err(Failure::Busy(_))), "{refused:?}");
    stream.record(pass, 1, Applied(DONE));
    let _next = send(&stream);
    assert_eq!(take(&stream), [(32, false)]);
}

#[tokio::test(start_paused = true)]
async fn a_connection_gets_half_of_the_window_for_large_outcomes() {
    let stream = stream();
    let _outcomes = [OUTCOME_BYTES_MAX + 1, 100, 1000].map(|bytes| command(&stream, 1, bytes));
    let pass = open(&stream);
    // A fast path admits the bytes of all these requests.
    let now = Instant::now();
    stream.state.lock().path.measure(1 << 20, now, now);
    assert_eq!([take(&stream), take(&stream)], [vec![(1, false)], vec![]]);
    advance(HOLD).await;
    assert_eq!(take(&stream), [(2, false)]);
    let _other = command(&stream, 2, 1000);
    assert_eq!(take(&stream), [(3, false)]);
    stream.record(pass, 1, Applied(DONE));
    assert_eq!(take(&stream), [(4, false)]);
}

#[tokio::test(start_paused = true)]
async fn a_write_that_cannot_arrive_in_time_is_refused_unsent() {
    let stream = Stream::new(7, Arc::default(), |busy, _| {
        Failure::NoQuorum(format!("diagnosed: {busy}"))
    });
    let [_first, mut second] = [4 << 20; 2].map(|bytes| send_from(&stream, 1, bytes));
    let _light = send_from(&stream, 2, 100);
    open(&stream);
    assert_eq!([take(&stream), take(&stream)], [[(1, false)], [(2, false)]]);
    advance(REPLY_WITHIN - TRANSIT_TIME).await;
    assert_eq!(take(&stream), []);
    let why = "diagnosed: the write queue is full: the write cannot reach the log in time";
    assert_eq!(second.try_recv(), Ok(Err(Failure::NoQuorum(why.into()))));
}

#[tokio::test(start_paused = true)]
async fn the_wait_behind_earlier_writes_does_not_use_up_the_hold() {
    let stream = stream();
    let [_first, mut second] = [4 << 20; 2].map(|bytes| send_from(&stream, 1, bytes));
    let pass = open(&stream);
    take(&stream);
    advance(HOLD).await;
    stream.record(pass, 1, Applied(DONE));
    let stall = Stall::new(Failure::NoQuorum("no leader".into()));
    for is_refused in [false, true] {
        advance(HOLD / 2).await;
        stream.expire(Instant::now(), Some(&stall));
        assert_eq!(second.try_recv().is_ok(), is_refused, "the end of the hold");
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_session_repeats_only_the_writes_that_are_not_in_doubt() {
    let stream = stream();
    let mut outcomes = [(); 2].map(|()| send(&stream));
    let old = open(&stream);
    take(&stream);
    stream.record(old, 2, Returned(None));
    assert_eq!(stream.replace_session().len(), 1);
    let new = open(&stream);
    assert_eq!((new.session, take(&stream)), (8, vec![(3, false)]));
    stream.record(old, 3, Applied(Err(Failure::ReplicasFull)));
    stream.record(new, 3, Applied(DONE));
    assert_eq!(outcomes[1].try_recv(), Ok(DONE));
}

#[tokio::test(start_paused = true)]
async fn sends_and_commands_do_not_use_up_the_shares_of_each_other() {
    let stream = stream();
    stream.count_call(RequestKind::BatchAck, 500);
    let _send = send_from(&stream, 1, 4 << 20);
    open(&stream);
    assert_eq!(take(&stream), [(1, false)]);
    let _command = command(&stream, 1, 100_000);
    assert_eq!(take(&stream), [(2, false)]);
}

#[tokio::test(start_paused = true)]
async fn a_burst_of_commands_is_not_overtaken() {
    let stream = stream();
    let _burst = [(); 200].map(|()| command(&stream, 1, 100));
    let mut later = command(&stream, 2, 100);
    let pass = open(&stream);
    assert_eq!(take(&stream).len(), 201);
    stream.record(pass, 201, Applied(DONE));
    assert_eq!(later.try_recv(), Ok(DONE));
}

#[tokio::test(start_paused = true)]
async fn a_pause_during_a_small_transfer_refuses_no_large_write() {
    let stream = stream();
    let _small = send_from(&stream, 1, 600_000);
    let pass = open(&stream);
    take(&stream);
    advance(HOLD).await;
    stream.record(pass, 1, Applied(DONE));
    let _large = send_from(&stream, 1, 4 << 20);
    assert_eq!(take(&stream), [(2, false)]);
}

#[tokio::test(start_paused = true)]
async fn acknowledgements_without_a_pause_are_not_throttled() {
    const ACKS: usize = 5000;
    let stream = stream();
    let ack = ClientRequest::Ack(AckRequest {
        group: "g".into(),
        topic: "t".into(),
        queue: 0,
        offset: 0,
        receipt: Err(String::new()),
    });
    for _ in 0..ACKS {
        drop(push(&stream, 1, ack.clone(), 256));
    }
    open(&stream);
    let rounds = 0..ACKS.div_ceil(ROUND_WRITES);
    assert_eq!(rounds.flat_map(|_| take(&stream)).count(), ACKS);
}

/// Lets one write expire in flight, after the leader has changed to `term`.
async fn expire_one(stream: &Stream, term: u64) -> PassId {
    let _expired = send(stream);
    let old = open(stream);
    take(stream);
    advance(REPLY_WITHIN).await;
    let pass = stream.next_pass();
    stream.begin_pass(term, false);
    stream.record(old, 1, Lost("late".into()));
    pass
}

/// Sends 8 KiB from each of 200 connections, and returns the number of writes that get room.
fn admitted(stream: &Stream) -> usize {
    (1..=200).for_each(|port| drop(send_from(stream, port, 8 << 10)));
    (0..10).flat_map(|_| take(stream)).count()
}

#[tokio::test(start_paused = true)]
async fn an_expiry_bounds_small_senders_until_the_path_has_been_quiet() {
    // Columns: the term at the expiry, the later pause in seconds, and the admitted writes.
    for (term, pause, expected) in [(2, 0, 200), (1, 0, 3), (1, 3, 4), (1, 6, 32), (1, 10, 200)] {
        let stream = stream();
        expire_one(&stream, term).await;
        advance(Duration::from_secs(pause)).await;
        assert_eq!(admitted(&stream), expected, "{term} {pause}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_repaired_path_takes_a_burst_without_a_refusal() {
    let stream = stream();
    let pass = expire_one(&stream, 1).await;
    let outcomes = Vec::from_iter((0..500).map(|_| send_from(&stream, 1, 16 << 10)));
    while !stream.is_empty() {
        let attempts = take(&stream);
        advance(Duration::from_millis(20)).await;
        for (number, _) in attempts {
            stream.record(pass, number, Applied(DONE));
        }
    }
    assert!(
        outcomes
            .into_iter()
            .all(|mut outcome| outcome.try_recv() == Ok(DONE))
    );
}

#[tokio::test(start_paused = true)]
async fn a_pause_without_an_expiry_refuses_no_waiting_write() {
    let stream = stream();
    let mut outcomes = Vec::from_iter((0..20).map(|_| send_from(&stream, 1, 200 << 10)));
    let pass = open(&stream);
    let sent: Vec<_> = (0..20).flat_map(|_| take(&stream)).collect();
    advance(Duration::from_millis(1200)).await;
    for (number, _) in sent {
        stream.record(pass, number, Applied(DONE));
    }
    (0..20).for_each(|_| drop(take(&stream)));
    assert!(
        outcomes.last_mut().unwrap().try_recv().is_err(),
        "no refusal"
    );
}

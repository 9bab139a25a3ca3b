//! Tests of the responses that follow from the results of a write's copies.

use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::advance;

use super::CopyResult::{Applied, Lost, NotProposed, Returned};
use super::*;
use crate::api::{BatchAckRequest, Caller, ClientRequest, ClientResponse, SendRequest};
use crate::cluster::request::REPLY_WITHIN;

const HOLD: Duration = Duration::from_secs(1);
const DONE: Outcome = Ok(ClientResponse::Done);

fn push(stream: &Stream, body: ClientRequest, wire_bytes: usize) -> oneshot::Receiver<Outcome> {
    let (sender, outcome) = oneshot::channel();
    let request = Request {
        wire_bytes,
        ..Request::new(body, Caller::NODE, Instant::now())
    };
    let (responder, held_until) = (Box::new(sender), Some(Instant::now() + HOLD));
    stream.push(OpenWrite::new(request, responder, held_until, None));
    outcome
}

fn send(stream: &Stream) -> oneshot::Receiver<Outcome> {
    push(stream, ClientRequest::Send(SendRequest::default()), 100)
}

fn command(stream: &Stream, wire_bytes: usize) -> oneshot::Receiver<Outcome> {
    let body = ClientRequest::BatchAck(BatchAckRequest(Vec::new()));
    push(stream, body, wire_bytes)
}

fn open(stream: &Stream) -> PassId {
    let pass = stream.next_pass();
    stream.begin_pass(false);
    pass
}

/// Returns the number of each next copy, and whether it is marked as a retry.
fn take(stream: &Stream) -> Vec<(u64, bool)> {
    let (log_now, mut copies) = (
        Deadline {
            generation: 0,
            ms: 0,
        },
        Vec::new(),
    );
    assert!(stream.take(Instant::now(), log_now, &mut copies));
    let describe = |copy: &Arc<Request>| (copy.id.unwrap().number, copy.is_retry);
    copies.iter().map(describe).collect()
}

#[tokio::test(start_paused = true)]
async fn a_write_is_refused_only_if_no_copy_can_take_effect() {
    let (refusal, unknown) = (Refusal::ReplicasFull, Refusal::Unknown("lost".into()));
    let (lost, refused) = (|| Lost("lost".into()), || NotProposed(Err(refusal.clone())));
    let stall = |is_lasting| Stall {
        is_lasting,
        refusal: refusal.clone(),
    };
    let returned = |is_lasting| Returned(Some(stall(is_lasting)));
    let (now, never) = (Duration::ZERO, REPLY_WITHIN);
    // The results of two copies in flight, the outcome, and its time if no further pass opens.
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
        let (stream, begun) = (Stream::new(7), Instant::now());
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
    let stream = Stream::new(7);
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
async fn a_full_window_refuses_sends_but_admits_commands_and_recovers() {
    let (stream, sends_max) = (Stream::new(7), OPEN_NUMBERS_MAX / 16 * 15);
    let mut outcomes = Vec::from_iter((0..=sends_max).map(|_| send(&stream)));
    let _command = command(&stream, 100);
    let pass = open(&stream);
    let taken = std::iter::repeat_with(|| take(&stream).len()).take_while(|count| *count > 0);
    assert_eq!(taken.sum::<usize>() as u64, sends_max);
    // Only the oldest write holds the window.
    (2..=sends_max).for_each(|number| stream.record(pass, number, Applied(DONE)));
    assert_eq!(take(&stream), []);
    advance(HOLD).await;
    assert_eq!(take(&stream), [(sends_max + 1, false)]);
    let refused = outcomes.pop().unwrap().try_recv().unwrap();
    assert!(matches!(refused, Err(Refusal::Busy(_))), "{refused:?}");
    stream.record(pass, 1, Applied(DONE));
    let _next = send(&stream);
    assert_eq!(take(&stream), [(sends_max + 2, false)]);
}

#[tokio::test(start_paused = true)]
async fn the_window_bounds_the_size_of_large_commands() {
    let stream = Stream::new(7);
    let _outcomes = [WINDOW_BYTES_MAX + 1, 100, 1000].map(|bytes| command(&stream, bytes));
    let pass = open(&stream);
    assert_eq!(take(&stream), [(1, false), (2, false)]);
    stream.record(pass, 1, Applied(DONE));
    assert_eq!(take(&stream), [(3, false)]);
}

#[tokio::test(start_paused = true)]
async fn a_new_session_repeats_only_the_writes_that_are_not_in_doubt() {
    let stream = Stream::new(7);
    let mut outcomes = [(); 2].map(|()| send(&stream));
    let old = open(&stream);
    take(&stream);
    stream.record(old, 2, Returned(None));
    assert_eq!(stream.replace_session().len(), 1);
    let new = open(&stream);
    assert_eq!((new.session, take(&stream)), (8, vec![(3, false)]));
    stream.record(old, 3, Applied(Err(Refusal::ReplicasFull)));
    stream.record(new, 3, Applied(DONE));
    assert_eq!(outcomes[1].try_recv(), Ok(DONE));
}

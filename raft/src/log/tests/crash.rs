//! Property test: random appends, truncations, votes and purges, with a power loss at a random
//! point. Everything reported durable must survive, and the log must match a state that was
//! requested.

use std::future::Future;
use std::io;
use std::path::Path;
use std::pin::Pin;

use futures_util::FutureExt;
use proptest::prelude::*;
use quorumlog_runtime::env::faulty::FaultyFiles;
use tokio::sync::oneshot;

use super::support::*;
use crate::log::format::{header, segment};
use crate::log::{FlushMode, Log, Options, Vote};
use crate::types::EntryId;

/// Segment capacity in bytes, enough for a few entries. Appends to such a segment are buffered.
const SEGMENT: u64 = 400;
/// A capacity of whole blocks, which permits direct I/O.
const DIRECT_SEGMENT: u64 = 8192;
/// The smallest capacity of whole blocks that gets zeros ahead of the log.
const ZEROED_SEGMENT: u64 = 12_288;

#[derive(Clone, Debug)]
enum Step {
    /// Appends entries. Holds their number and the size of each in bytes.
    Append(u8, u16),
    /// Truncates the given number of entries, but no purged entries.
    Truncate(u8),
    /// Vote in a new term, which later appends use.
    NewTerm,
    /// Yield to the writer task.
    Wait,
    /// Purges the given number of the oldest entries.
    Purge(u8),
    Idle,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (1..5u8, 0..300u16).prop_map(|(count, len)| Step::Append(count, len)),
        2 => (0..6u8).prop_map(Step::Truncate),
        1 => Just(Step::NewTerm),
        4 => Just(Step::Wait),
        1 => (1..6u8).prop_map(Step::Purge),
        1 => Just(Step::Idle),
    ]
}

type Entries = Vec<(u64, u64, String)>;
type Answer = Pin<Box<dyn Future<Output = io::Result<()>>>>;

/// Model of the operations requested from the log, and of those it has completed.
#[derive(Default)]
struct Model {
    term: u64,
    /// All entries by index, including purged entries.
    now: Entries,
    /// The whole log before each truncation.
    before: Vec<Entries>,
    /// Pending truncations, each with its offset in `before`.
    truncations: Vec<(usize, Answer)>,
    /// Number of states in `before` that completed truncations have ruled out.
    settled: usize,
    appends: Vec<(usize, oneshot::Receiver<io::Result<()>>)>,
    /// Number of entries of the current log that were reported durable.
    durable: usize,
    votes: Vec<(u64, Option<Answer>)>,
    voted: u64,
    purges: Vec<(u64, Option<Answer>)>,
    /// First index that no completed or pending purge covers.
    purge_asked: u64,
    purge_done: u64,
    serial: u64,
}

impl Model {
    fn append(&mut self, log: &Log, count: u8, len: u16) {
        let mut entries = Vec::new();
        for _ in 0..count {
            self.serial += 1;
            let index = self.now.len() as u64;
            let text = format!("{}:{}", self.serial, "x".repeat(usize::from(len)));
            entries.push(entry(self.term, index, &text));
            self.now.push((self.term, index, text));
        }
        let answer = queue(log, entries);
        self.appends.push((self.now.len(), answer));
    }

    fn truncate(&mut self, log: &Log, count: u8) {
        let keep = self.now.len().saturating_sub(usize::from(count));
        let keep = keep.max(self.purge_asked as usize);
        if keep == self.now.len() {
            return;
        }
        self.collect();
        self.before.push(self.now.clone());
        self.now.truncate(keep);
        self.durable = self.durable.min(keep);
        // A completed append of truncated entries implies nothing about their replacements.
        self.appends.retain(|(end, _)| *end <= keep);
        let (log, last) = (log.clone(), keep.checked_sub(1).map(|last| last as u64));
        let answer: Answer = Box::pin(async move { log.truncate_after(last).await });
        self.truncations.push((self.before.len(), started(answer)));
        // Entries appended after a truncation belong to a new term.
        self.new_term_of(None);
    }

    fn new_term(&mut self, log: &Log) {
        self.new_term_of(Some(log));
    }

    fn new_term_of(&mut self, log: Option<&Log>) {
        self.term += 1;
        let Some(log) = log.cloned() else {
            return;
        };
        let vote = Vote {
            term: self.term,
            voted_for: 1,
            committed: true,
        };
        let answer: Answer = Box::pin(async move { log.save_vote(vote).await });
        self.votes.push((self.term, Some(started(answer))));
    }

    fn purge(&mut self, log: &Log, count: u8) {
        self.collect();
        let upto = self.purge_asked + u64::from(count);
        // A real node purges only applied entries, and these are durable.
        if upto > self.durable as u64 || upto == 0 {
            return;
        }
        self.purge_asked = upto;
        let (term, index, _) = self.now[upto as usize - 1];
        let log = log.clone();
        let answer: Answer =
            Box::pin(async move { log.purge(EntryId { term, index }, None).await });
        self.purges.push((upto, Some(started(answer))));
    }

    /// Records the operations that have completed.
    fn collect(&mut self) {
        let mut durable = self.durable;
        self.appends.retain_mut(|(end, answer)| {
            match answer.try_recv() {
                Ok(Ok(())) => durable = durable.max(*end),
                Err(oneshot::error::TryRecvError::Empty) => return true,
                _ => {}
            }
            false
        });
        self.durable = durable;
        let mut settled = self.settled;
        self.truncations.retain_mut(|(place, answer)| {
            let Some(result) = answer.now_or_never() else {
                return true;
            };
            if result.is_ok() {
                settled = settled.max(*place);
            }
            false
        });
        self.settled = settled;
        for (term, pending) in &mut self.votes {
            let Some(result) = pending.as_mut().and_then(|answer| answer.now_or_never()) else {
                continue;
            };
            *pending = None;
            if result.is_ok() {
                self.voted = self.voted.max(*term);
            }
        }
        for (upto, pending) in &mut self.purges {
            let Some(result) = pending.as_mut().and_then(|answer| answer.now_or_never()) else {
                continue;
            };
            *pending = None;
            if result.is_ok() {
                self.purge_done = self.purge_done.max(*upto);
            }
        }
    }

    /// Checks the recovered log against the model, then resets the model to that log.
    fn check(&mut self, found: &Entries, purged: Option<EntryId>, vote: Option<Vote>) {
        let first = purged.map_or(0, |purged| purged.index + 1);
        assert!(
            self.purge_done <= first && first <= self.purge_asked,
            "purged before {first}, completed {}, requested {}",
            self.purge_done,
            self.purge_asked
        );
        let end = first as usize + found.len();
        let versions = || self.before[self.settled..].iter().chain([&self.now]);
        let fits = |version: &Entries| version.get(first as usize..end) == Some(&found[..]);
        assert!(versions().any(fits), "{found:?} matches no requested state");
        let kept = self.now[..self.durable].iter().skip(first as usize);
        assert!(
            kept.clone().count() <= found.len()
                && kept.zip(found).all(|(asked, found)| asked == found),
            "lost: reported durable up to {}, found {found:?}",
            self.durable
        );
        let voted = vote.map_or(0, |vote| vote.term);
        let asked = self.votes.iter().map(|(term, _)| *term);
        assert!(voted >= self.voted, "lost the vote of term {}", self.voted);
        assert!(voted == 0 || asked.clone().any(|term| term == voted) || voted == self.voted);
        for term in asked.filter(|term| *term > voted) {
            assert!(
                found.iter().all(|(of, _, _)| *of < term),
                "entries of {term} or later, but the vote is {voted}"
            );
        }
        let version = versions().find(|version| fits(version)).cloned();
        let mut now = version.unwrap_or_default();
        now.truncate(end);
        *self = Model {
            term: self.term + 1,
            durable: now.len(),
            now,
            voted,
            votes: vec![(voted, None)],
            purge_asked: first,
            purge_done: first,
            serial: self.serial,
            ..Model::default()
        };
    }
}

/// Polls the future once, so that its job is queued in order.
fn started(mut answer: Answer) -> Answer {
    match answer.as_mut().now_or_never() {
        None => answer,
        Some(result) => Box::pin(std::future::ready(result)),
    }
}

/// Returns the number of entries before the newest durable mark, or `None` without a segment.
fn marked(files: &FaultyFiles) -> Option<usize> {
    let newest = segment::list(files, &Path::new(DIR).join("log"))
        .ok()?
        .pop()?;
    let bytes = files.bytes(&segment_path(newest)).expect("a listed file");
    let (_, mark) = header::read_mark(&bytes).expect("an intact mark");
    Some(mark.last.map_or(0, |last| last.index as usize + 1))
}

async fn round(files: &FaultyFiles, model: &mut Model, options: Options, steps: &[Step]) {
    let Ok(log) = Log::open(options, &env(files)) else {
        // Only the scheduled power loss can make this fail. The caller reopens the log without one.
        return;
    };
    model.new_term(&log);
    for step in steps {
        match step {
            Step::Append(count, len) => model.append(&log, *count, *len),
            Step::Truncate(count) => {
                model.truncate(&log, *count);
                model.new_term(&log);
            }
            Step::NewTerm => model.new_term(&log),
            Step::Wait => tokio::task::yield_now().await,
            Step::Purge(count) => model.purge(&log, *count),
            Step::Idle => tokio::time::sleep(std::time::Duration::from_millis(200)).await,
        }
    }
    tokio::task::yield_now().await;
    model.collect();
}

async fn survives(seed: u64, segment: u64, flush: FlushMode, rounds: Vec<(Vec<Step>, u64)>) {
    let files = FaultyFiles::new(seed);
    let mut model = Model::default();
    for (steps, power) in rounds {
        files.cut_after(power);
        let options = Options {
            flush,
            direct_io: seed.is_multiple_of(2),
            ..options(segment)
        };
        round(&files, &mut model, options, &steps).await;
        files.power_cycle();
        if let (FlushMode::Marked, Some(marked)) = (flush, marked(&files)) {
            assert!(marked >= model.durable, "a durable entry is not marked");
        }
        let log = match open(&files, segment) {
            Ok(log) => log,
            Err(error) => panic!("the log does not open after a power loss: {error}"),
        };
        let found = contents(&log).await;
        model.check(&found, log.purged(), log.vote());
        log.close().await.expect("closes");
        model.term += 1;
    }
}

#[tokio::test(start_paused = true)]
async fn recovered_entries_are_marked_before_the_log_opens() {
    let files = FaultyFiles::new(1);
    let log = open(&files, DIRECT_SEGMENT).expect("opens");
    append_all(&log, 1, 0, &["00", "01"]).await;
    files.power_cycle();
    assert_eq!(marked(&files), Some(0));
    let options = Options {
        flush: FlushMode::Marked,
        ..options(DIRECT_SEGMENT)
    };
    let _log = Log::open(options, &env(&files)).expect("opens");
    files.power_cycle();
    assert_eq!(marked(&files), Some(2));
}

#[tokio::test(start_paused = true)]
async fn a_new_directory_needs_resync_wherever_its_first_start_is_interrupted() {
    for power in 0..60 {
        let files = FaultyFiles::new(power);
        files.cut_after(power);
        let begun = open(&files, SEGMENT);
        let opened = begun.is_ok();
        let resynced = match &begun {
            Ok(log) => log.mark_resynced().await.is_ok(),
            Err(_) => false,
        };
        drop(begun);
        files.power_cycle();
        let log = open(&files, SEGMENT).expect("opens");
        if resynced {
            assert!(
                !log.needs_resync(),
                "the marker came back after a power loss at {power}"
            );
        }
        if !opened {
            assert!(
                log.needs_resync(),
                "no marker after a power loss at {power}"
            );
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 1800, failure_persistence: None, ..ProptestConfig::default()
    })]

    #[test]
    fn data_reported_durable_survives_any_power_loss(
        seed in any::<u64>(),
        segment in prop::sample::select(&[SEGMENT, DIRECT_SEGMENT, ZEROED_SEGMENT]),
        flush in prop::sample::select(&[FlushMode::Sync, FlushMode::Marked]),
        rounds in prop::collection::vec((prop::collection::vec(step(), 1..25), 0..120u64), 1..5),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .start_paused(true)
            .build()
            .expect("a runtime");
        runtime.block_on(survives(seed, segment, flush, rounds));
    }
}

//! Shares the runtime's threads between requests and Raft.
//!
//! Raft's heartbeats run on the same threads as requests, and Tokio runs ready tasks in order. A
//! thousand ready tasks of one millisecond each would therefore cost the leader its lease. Tasks
//! that work for clients add their time to a shared budget. Once it is spent, they queue until the
//! scheduler has run all other ready tasks. Work that takes long in one piece leaves the runtime.
//!
//! Sends have budgets of their own. A producer can have thousands of sends in flight, but a
//! consumer has one request for each queue, and needs a few rounds for each request. The rounds
//! must therefore stay short, and a consumer must not queue behind producers. No time is reserved:
//! without other work, the next round begins immediately.
//!
//! A pop also needs a commit, which takes longer with every send that starts meanwhile. Sends
//! therefore pause when they get too far ahead of a pop, but for at most half of the time.

use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering::Relaxed};
use std::task::Poll;
use std::time::Duration;

use futures_util::future::OptionFuture;
use futures_util::{pending, poll};
use quorumlog_protocol::message::batch_len;
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::sync::{Mutex, watch};
use tokio::task::{block_in_place, yield_now};
use tokio::time::{Instant, timeout};

/// The order in which work gets the budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Priority {
    /// Work of a connection whose previous requests were cheap. It may use 4 ms per round.
    High,
    /// All other work. It may use 1 ms per round.
    Low,
}

impl Priority {
    /// Returns the priority of a connection whose previous requests took `time`.
    pub fn after(time: Duration) -> Priority {
        if time < Pacer::SLICE / 2 {
            Priority::High
        } else {
            Priority::Low
        }
    }

    fn budget_us(self) -> u64 {
        let slices = if self == Priority::High { 4 } else { 1 };
        slices * Pacer::SLICE.as_micros() as u64
    }
}

/// The origin of sends. Each origin has its own budget, and its own queue for that budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendOrigin {
    /// A remoting connection with few sends to start, or one gRPC call.
    Single,
    /// A remoting connection with many sends to start.
    Pipeline,
    /// Another node.
    Peer,
}

/// The time that the sends of one origin may take in a round: one slice for each worker.
pub struct SendBudget {
    left_us: AtomicI64,
    /// Its lock is the queue of the sends that wait for the next round.
    period: Mutex<Period>,
    /// Has one receiver for each [`PendingPop`] that began in the current period.
    pops: parking_lot::Mutex<watch::Sender<()>>,
}

/// A few consecutive rounds of sends.
struct Period {
    begun: Instant,
    rounds: u32,
    /// The pops that began in the previous period.
    earlier_pops: watch::Sender<()>,
}

impl Period {
    /// The number of rounds in a period.
    const ROUNDS: u32 = 4;
    /// The longest pause at the end of a period.
    const PAUSE_MAX: Duration = Duration::from_millis(10);

    fn after(earlier_pops: watch::Sender<()>) -> Period {
        Period {
            begun: Instant::now(),
            rounds: 0,
            earlier_pops,
        }
    }

    /// Waits for the pops that have lasted for the whole period, but no longer than the period.
    async fn pause(&self) {
        let limit = self.begun.elapsed().min(Period::PAUSE_MAX);
        let _ = timeout(limit, self.earlier_pops.closed()).await;
    }
}

/// A pop that waits for its commit. Dropping the value ends the pauses of sends for that pop.
pub struct PendingPop(
    #[expect(dead_code, reason = "held until the drop")] [watch::Receiver<()>; 3],
);

impl Default for SendBudget {
    fn default() -> SendBudget {
        SendBudget {
            left_us: AtomicI64::new(Pacer::SLICE.as_micros() as i64),
            period: Mutex::new(Period::after(watch::Sender::default())),
            pops: parking_lot::Mutex::default(),
        }
    }
}

impl SendBudget {
    /// The estimated time of a send without its bytes, in microseconds.
    const SEND_US: usize = 30;
    /// The estimated time of each message of a batch without its bytes, in microseconds.
    const BATCHED_US: usize = 4;
    /// The estimated number of bytes that take one more microsecond.
    const BYTES_PER_US: usize = 512;

    /// Adds the time of `sends` sends with `bytes` bytes in total. The time is an estimate, because
    /// other tasks do most of the work later.
    pub fn count(&self, sends: usize, bytes: usize) {
        let us = sends * SendBudget::SEND_US + bytes / SendBudget::BYTES_PER_US;
        self.spend(Duration::from_micros(us as u64));
    }

    /// Adds the time that the messages in the `body` of a batch take beyond that of one send.
    pub fn count_batch(&self, body: &[u8]) {
        let us = batch_len(body) * SendBudget::BATCHED_US;
        self.spend(Duration::from_micros(us as u64));
    }

    fn spend(&self, time: Duration) {
        self.left_us.fetch_sub(time.as_micros() as i64, Relaxed);
    }

    /// Returns whether a send must wait for [`SendBudget::wait`].
    pub fn is_spent(&self) -> bool {
        self.left_us.load(Relaxed) <= 0
    }

    /// Waits until a send may start.
    pub async fn wait(&self) {
        if !self.is_spent() {
            return;
        }
        let mut period = self.period.lock().await;
        if self.is_spent() {
            yield_now().await;
            period.rounds += 1;
            if period.rounds >= Period::ROUNDS {
                // The future is boxed to keep the task of an ordinary connection small.
                Box::pin(period.pause()).await;
                *period = Period::after(std::mem::take(&mut self.pops.lock()));
            }
            let budget = Pacer::SLICE * Handle::current().metrics().num_workers() as u32;
            self.left_us.store(budget.as_micros() as i64, Relaxed);
        }
    }

    /// Like [`Pacer::paced_in`], within this budget.
    pub async fn paced_in<T>(&self, lane: &Mutex<()>, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            if self.is_spent() {
                let _first = lane.lock().await;
                self.wait().await;
            }
            let begun = Instant::now();
            let polled = poll!(&mut work);
            self.spend(begun.elapsed());
            match polled {
                Poll::Ready(result) => return result,
                Poll::Pending => pending!(),
            }
        }
    }
}

/// The time budget of all work for clients.
#[derive(Default)]
pub struct Pacer {
    /// The time spent since the scheduler last ran all ready tasks, in microseconds.
    spent_us: AtomicU64,
    /// The tasks that wait for the next round, by priority.
    queues: [Mutex<()>; 2],
    /// The budgets of sends, by origin.
    sends: [SendBudget; 3],
    /// Held while a large request is decoded outside the runtime.
    large_request: Mutex<()>,
    /// Held while a large response is built outside the runtime.
    large_response: Mutex<()>,
}

impl Pacer {
    /// The time after which a task must call [`Pacer::spend`] and [`Pacer::wait`] again.
    pub const SLICE: Duration = Duration::from_millis(1);

    /// Returns the budget of the sends from `origin`.
    pub fn sends(&self, origin: SendOrigin) -> &SendBudget {
        &self.sends[origin as usize]
    }

    /// Registers a pop that sends must not get far ahead of.
    pub fn pending_pop(&self) -> PendingPop {
        let budgets = self.sends.each_ref();
        PendingPop(budgets.map(|budget| budget.pops.lock().subscribe()))
    }

    /// Returns the number of [`PendingPop`]s that began in the current period.
    pub fn pending_pops(&self) -> usize {
        self.sends[0].pops.lock().receiver_count()
    }

    /// Adds the time that a piece of work has taken.
    pub fn spend(&self, time: Duration) {
        self.spent_us.fetch_add(time.as_micros() as u64, Relaxed);
    }

    /// Returns whether work may start without waiting.
    pub fn has_budget(&self, priority: Priority) -> bool {
        self.spent_us.load(Relaxed) < priority.budget_us()
    }

    /// Waits until work may start.
    pub async fn wait(&self, priority: Priority) {
        if self.has_budget(priority) {
            return;
        }
        let _first = self.queues[priority as usize].lock().await;
        if !self.has_budget(priority) {
            yield_now().await;
            self.spent_us.store(0, Relaxed);
        }
    }

    /// Runs `work` within the budget: each poll waits for a turn of low priority.
    pub fn paced<T>(&self, work: impl Future<Output = T>) -> impl Future<Output = T> {
        self.paced_in(None, work)
    }

    /// Like [`Pacer::paced`], but only one of the tasks that share a `lane` waits for a turn. A
    /// connection with thousands of tasks then gets no more turns than any other connection.
    pub async fn paced_in<T>(&self, lane: Option<&Mutex<()>>, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            if !self.has_budget(Priority::Low) {
                let _first = OptionFuture::from(lane.map(Mutex::lock)).await;
                self.wait(Priority::Low).await;
            }
            let begun = Instant::now();
            let polled = poll!(&mut work);
            self.spend(begun.elapsed());
            match polled {
                Poll::Ready(result) => return result,
                Poll::Pending => pending!(),
            }
        }
    }

    /// Runs the processing of a large request outside the runtime, one request at a time.
    pub async fn large_request<T>(&self, work: impl FnOnce() -> T) -> T {
        let _only = self.large_request.lock().await;
        Pacer::unblocking(work)
    }

    /// Runs a handler whose time grows with the size of the state outside the runtime, one handler
    /// at a time.
    pub async fn large_response<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            let only = self.large_response.lock().await;
            let once = poll_fn(|task| Poll::Ready(Pacer::unblocking(|| work.as_mut().poll(task))));
            let polled = once.await;
            drop(only);
            match polled {
                Poll::Ready(result) => return result,
                Poll::Pending => pending!(),
            }
        }
    }

    /// Runs `work` on this thread, while another thread takes over the runtime's other tasks. A
    /// single-threaded runtime waits for `work`.
    pub fn unblocking<T>(work: impl FnOnce() -> T) -> T {
        match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
            Ok(RuntimeFlavor::MultiThread) => block_in_place(work),
            _ => work(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    /// Returns the time of 100 periods in which each round of sends takes 1 ms, while one pop after
    /// another takes `commit_ms` and is followed by a break of `idle_ms`.
    async fn flood_ms(commit_ms: u64, idle_ms: u64) -> u128 {
        let (pacer, begun) = (Pacer::default(), Instant::now());
        let sleep_ms = |ms| tokio::time::sleep(Duration::from_millis(ms));
        let pops = async {
            loop {
                let pop = pacer.pending_pop();
                sleep_ms(commit_ms).await;
                drop(pop);
                sleep_ms(idle_ms).await;
            }
        };
        let sends = async {
            let budget = pacer.sends(SendOrigin::Pipeline);
            for _ in 0..100 * Period::ROUNDS {
                budget.spend(Pacer::SLICE);
                sleep_ms(1).await;
                budget.wait().await;
            }
        };
        tokio::select! {
            () = pops => unreachable!(),
            () = sends => begun.elapsed().as_millis(),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn sends_pause_only_for_slow_commits_of_pops_and_for_at_most_half_of_the_time() {
        let alone = u128::from(100 * Period::ROUNDS);
        assert_eq!(flood_ms(1, 1).await, alone, "fast commits");
        assert!(flood_ms(12, 1000).await <= alone + 12, "a slow consumer");
        assert!(flood_ms(5000, 1).await <= alone + 12, "a stalled commit");
        let shared = flood_ms(12, 1).await;
        assert!((alone * 11 / 10..=2 * alone).contains(&shared), "{shared}");
    }

    #[test]
    fn a_batch_of_many_small_messages_ends_its_round() {
        use quorumlog_protocol::message::{BatchItem, push_batch_item};
        for (messages, bytes, is_spent) in [(0, 0, false), (3, 10_000, false), (300, 100, true)] {
            let item = BatchItem {
                flag: 0,
                body: &vec![0; bytes],
                properties: b"a\x01b",
            };
            let mut body = Vec::new();
            (0..messages).for_each(|_| push_batch_item(&mut body, item));
            let budget = SendBudget::default();
            budget.count_batch(&body);
            assert_eq!(budget.is_spent(), is_spent);
        }
    }

    #[tokio::test]
    async fn many_ready_tasks_do_not_delay_other_tasks() {
        const TASKS: u64 = 100;
        let (pacer, done) = (Arc::new(Pacer::default()), Arc::new(AtomicU64::new(0)));
        for _ in 0..TASKS {
            let (pacer, done) = (pacer.clone(), done.clone());
            let work = async move {
                std::thread::sleep(Pacer::SLICE);
                done.fetch_add(1, Relaxed);
            };
            tokio::spawn(async move { pacer.paced(work).await });
        }
        // The test has one thread, so this loop runs once in each round of the scheduler.
        let mut before = 0;
        while before < TASKS {
            yield_now().await;
            let now = done.load(Relaxed);
            assert!(now - before <= 2, "{} tasks in one round", now - before);
            before = now;
        }
    }
}

//! Admission control for reads that block on the disk.
//!
//! Each [`ReadClass`] has its own threads, so a read never waits for a thread of another class.
//! Within a class, the number of concurrent reads is also limited for each requester, so a client
//! that reads an old backlog cannot starve other clients. The reads of a backlogged connection wait
//! until the client has read its earlier responses. The read of a numbered write neither waits for
//! that nor queues behind such reads, because it holds the window of all clients.
//!
//! Dropping the future of a read cancels the read unless its thread has started. Long work must
//! therefore consist of several short reads.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorumlog_api::Failure;
use quorumlog_limits::Quota;
use quorumlog_runtime::env::WriterMode;
use quorumlog_runtime::sabotage::{self, Sabotage};
use quorumlog_store::StoreError;
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::errors::unreadable;
use crate::routing::request::Request;

/// The time after which a step of [`DiskReads::query_each`] takes no further item.
const STEP_TIME: Duration = Duration::from_millis(10);

/// The purpose of a read. The reads of one class are served first come, first served.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ReadClass {
    /// Pulls and pops.
    Consumer,
    /// The message that a numbered write refers to, such as a send-back.
    Write,
    /// The node's own work, such as the delivery of timers.
    Background,
    /// A client's searches and statistics.
    Query,
    /// The searches that writes and the node's own work wait for.
    BackgroundQuery,
}

impl ReadClass {
    const ALL: [ReadClass; 5] = [
        ReadClass::Consumer,
        ReadClass::Write,
        ReadClass::Background,
        ReadClass::Query,
        ReadClass::BackgroundQuery,
    ];

    /// Returns the maximum number of concurrent reads. Each may hold a large message.
    fn running_max(self) -> usize {
        match self {
            ReadClass::Consumer | ReadClass::Background => 8,
            ReadClass::Write => 4,
            ReadClass::Query | ReadClass::BackgroundQuery => 2,
        }
    }

    /// Returns the maximum number of concurrent reads for one requester.
    fn running_per_requester_max(self) -> usize {
        match self {
            ReadClass::Consumer | ReadClass::Write | ReadClass::Background => 2,
            ReadClass::Query | ReadClass::BackgroundQuery => 1,
        }
    }
}

/// The unit of fairness: a client connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Requester {
    Client(u64),
    /// A client's connection to a peer, by the client's address.
    Forwarded(SocketAddr),
    /// The writes of a client's connection to any node.
    Writer(SocketAddr),
}

impl Requester {
    fn of(request: &Request) -> Requester {
        match &request.channel {
            _ if request.id.is_some() && !sabotage::on(Sabotage::WriteAwaitsClient) => {
                Requester::Writer(request.caller.address)
            }
            Some(client) => Requester::Client(client.id()),
            None => Requester::Forwarded(request.caller.address),
        }
    }
}

/// The scheduler of blocking disk reads.
pub(crate) struct DiskReads {
    mode: WriterMode,
    running: BTreeMap<ReadClass, Arc<Semaphore>>,
    waiting: Arc<Quota>,
    shares: Arc<Shares>,
}

type Shares = Mutex<BTreeMap<(ReadClass, Requester), ShareEntry>>;

struct ShareEntry {
    permits: Arc<Semaphore>,
    /// The number of [`Share`] handles. Unlike the count of an `Arc`, it changes only under the
    /// table's lock, so exactly one handle finds that it is the last.
    handles: usize,
}

/// A handle to a requester's semaphore. Dropping the last handle removes the table entry.
struct Share {
    shares: Arc<Shares>,
    key: (ReadClass, Requester),
    permits: Arc<Semaphore>,
}

impl DiskReads {
    pub fn new(mode: WriterMode, waiting: Arc<Quota>) -> DiskReads {
        let pool = |class: ReadClass| (class, Arc::new(Semaphore::new(class.running_max())));
        DiskReads {
            mode,
            running: BTreeMap::from(ReadClass::ALL.map(pool)),
            waiting,
            shares: Arc::default(),
        }
    }

    /// Runs the read of a consumer or of a write on a blocking thread as soon as the limits permit.
    ///
    /// # Errors
    ///
    /// Returns [`Failure::Busy`] if too many reads are waiting, the client has disconnected, or the
    /// blocking task fails.
    pub async fn run<T: Send + 'static>(
        &self,
        request: &Request,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let class = match Requester::of(request) {
            Requester::Writer(_) => ReadClass::Write,
            _ => ReadClass::Consumer,
        };
        self.run_for_request(class, request, read).await
    }

    /// Like [`DiskReads::run`], for one step of a query.
    pub async fn query<T: Send + 'static>(
        &self,
        request: &Request,
        step: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let class = match Requester::of(request) {
            Requester::Writer(_) => ReadClass::BackgroundQuery,
            _ => ReadClass::Query,
        };
        self.run_for_request(class, request, step).await
    }

    /// Calls `read` for each item, in short steps of a query, and returns the results in order.
    ///
    /// # Errors
    ///
    /// Fails as [`DiskReads::run`] does, and at the first error of `read`.
    pub async fn query_each<I: Send + 'static, T: Send + 'static>(
        &self,
        request: &Request,
        items: Vec<I>,
        read: impl Fn(I) -> Result<T, StoreError> + Send + Sync + 'static,
    ) -> Result<Vec<T>, Failure> {
        let read = Arc::new(read);
        let mut results = Vec::with_capacity(items.len());
        let mut left = VecDeque::from(items);
        while !left.is_empty() {
            let read = read.clone();
            let step = move || -> Result<(VecDeque<I>, Vec<T>), StoreError> {
                let end = Instant::now() + STEP_TIME;
                while Instant::now() < end
                    && let Some(item) = left.pop_front()
                {
                    results.push(read(item)?);
                }
                Ok((left, results))
            };
            (left, results) = self.query(request, step).await?.map_err(unreadable)?;
        }
        Ok(results)
    }

    /// Runs a read that has no requester. Returns [`Failure::Busy`] if the blocking task fails.
    pub(super) async fn run_for_node<T: Send + 'static>(
        &self,
        class: ReadClass,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let running = self.running[&class].clone().acquire_owned().await;
        self.spawn(running, read).await
    }

    async fn run_for_request<T: Send + 'static>(
        &self,
        class: ReadClass,
        request: &Request,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let _waits = self
            .waiting
            .acquire(request.caller.owner(), request.read_weight())?;
        let requester = Requester::of(request);
        let share = self.share_of(class, requester);
        let permit = share.permits.clone().acquire_owned().await;
        // Check for a backlog only now, after the requester's earlier responses have been queued.
        if let Requester::Client(_) = requester {
            request.wait_drained().await;
        }
        let running = self.running[&class].clone().acquire_owned().await;
        if request
            .channel
            .as_ref()
            .is_some_and(|client| client.is_closed())
        {
            return Err(Failure::Busy("the client has disconnected".to_string()));
        }
        self.spawn((permit, share, running), read).await
    }

    async fn spawn<T: Send + 'static>(
        &self,
        permits: impl Send + 'static,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let work = move || {
            let done = read();
            // The thread owns the permits, because it keeps reading if the request is cancelled.
            drop(permits);
            done
        };
        let done = self.mode.spawn_blocking(work).await;
        done.map_err(|error| Failure::Busy(error.to_string()))
    }

    fn share_of(&self, class: ReadClass, requester: Requester) -> Share {
        let key = (class, requester);
        let mut shares = self.shares.lock();
        let entry = shares.entry(key).or_insert_with(|| ShareEntry {
            permits: Arc::new(Semaphore::new(class.running_per_requester_max())),
            handles: 0,
        });
        entry.handles += 1;
        Share {
            shares: self.shares.clone(),
            key,
            permits: entry.permits.clone(),
        }
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        let mut shares = self.shares.lock();
        if let Entry::Occupied(mut entry) = shares.entry(self.key) {
            entry.get_mut().handles -= 1;
            if entry.get().handles == 0 {
                entry.remove();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::mpsc;

    use bytes::Bytes;
    use futures_util::FutureExt;
    use quorumlog_api::{Caller, ClientChannel, ClientRequest, PullRequest};
    use quorumlog_limits::Limits;
    use quorumlog_protocol::frame::Reply;

    use super::*;
    use crate::server::remoting::client::{Client, Cost, Outgoing, ReplySlot};

    fn request(client: &Arc<Client>) -> Request {
        let pull = ClientRequest::Pull(PullRequest::default());
        let request = Request::new(pull, Caller::NODE, Instant::now());
        Request {
            channel: Some(client.clone()),
            ..request
        }
    }

    fn disk_reads() -> Arc<DiskReads> {
        let limits = Limits::new(&Default::default());
        Arc::new(DiskReads::new(WriterMode::Thread, limits.queued_reads))
    }

    #[tokio::test]
    async fn one_client_with_many_reads_does_not_starve_others() {
        let reads = disk_reads();
        let (hog, other) = (Client::local(1), Client::local(2));
        let mut gates = Vec::new();
        for _ in 0..2 * ReadClass::Consumer.running_max() {
            let (gate, opened) = mpsc::channel::<()>();
            let (reads, request) = (reads.clone(), request(&hog));
            tokio::spawn(async move { reads.run(&request, move || opened.recv()).await });
            gates.push(gate);
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
        let request = request(&other);
        let read = reads.run(&request, || 7);
        let read = tokio::time::timeout(Duration::from_secs(20), read).await;
        assert_eq!(read.expect("a thread is free").unwrap(), 7);
        drop(gates);
    }

    #[tokio::test(start_paused = true)]
    async fn a_read_waits_for_no_thread_of_another_class() {
        let limits = Limits::new(&Default::default());
        let reads = DiskReads::new(WriterMode::Task, limits.queued_reads);
        let request = request(&Client::local(1));
        let limit = Duration::from_secs(1);
        for busy in ReadClass::ALL {
            let threads = busy.running_max() as u32;
            let _all = reads.running[&busy].try_acquire_many(threads).unwrap();
            let (query, pull, timer) = tokio::join!(
                tokio::time::timeout(limit, reads.query(&request, || 7)),
                tokio::time::timeout(limit, reads.run(&request, || 7)),
                tokio::time::timeout(limit, reads.run_for_node(ReadClass::Background, || 7)),
            );
            assert_eq!(query.is_err(), busy == ReadClass::Query);
            assert_eq!(pull.is_err(), busy == ReadClass::Consumer);
            assert_eq!(timer.is_err(), busy == ReadClass::Background);
        }
        assert!(reads.shares.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_share_is_removed_if_its_read_outlives_the_request() {
        let limits = Limits::new(&Default::default());
        let reads = DiskReads::new(WriterMode::Task, limits.queued_reads);
        let request = request(&Client::local(1));
        assert!(reads.run(&request, || 7).now_or_never().is_none());
        assert_eq!(reads.shares.lock().len(), 1);
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert!(reads.shares.lock().is_empty());
    }

    #[tokio::test]
    async fn a_query_of_many_items_ends_with_the_step_in_which_its_client_leaves() {
        let reads = disk_reads();
        let client = Client::local(1);
        let request = request(&client);
        let last = Arc::new(AtomicUsize::new(0));
        let seen = last.clone();
        let read = move |item: usize| -> Result<usize, StoreError> {
            std::thread::sleep(STEP_TIME);
            seen.store(item, Ordering::Relaxed);
            if item == 3 {
                client.close();
            }
            Ok(item)
        };
        let whole = reads.query_each(&request, vec![1, 2], read.clone()).await;
        assert_eq!(whole.unwrap(), [1, 2]);
        let cut = reads.query_each(&request, vec![3, 4], read).await;
        assert!(cut.is_err());
        assert_eq!(last.load(Ordering::Relaxed), 3);
    }

    /// Cancels reads as the router does: it polls the read first and the closed connection second.
    #[tokio::test]
    async fn queued_reads_of_a_disconnected_client_are_cancelled() {
        let reads = disk_reads();
        let client = Client::local(1);
        let done = Arc::new(AtomicUsize::new(0));
        let (gate, opened) = mpsc::channel::<()>();
        let opened = Arc::new(Mutex::new(opened));
        let mut running = Vec::new();
        for _ in 0..50 {
            let (reads, request, done) = (reads.clone(), request(&client), done.clone());
            let (opened, client) = (opened.clone(), client.clone());
            running.push(tokio::spawn(async move {
                let read = reads.run(&request, move || {
                    done.fetch_add(1, Ordering::Relaxed);
                    let _ = opened.lock().recv();
                });
                tokio::select! {
                    biased;
                    _ = read => {}
                    () = client.closed() => {}
                }
            }));
        }
        let started = ReadClass::Consumer.running_per_requester_max();
        while done.load(Ordering::Relaxed) < started {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        client.close();
        drop(gate);
        for read in running {
            read.await.unwrap();
        }
        assert_eq!(done.load(Ordering::Relaxed), started);
    }

    #[tokio::test]
    async fn a_slow_client_keeps_its_connection_and_receives_all_replies() {
        const READS: usize = 100;
        let reads = disk_reads();
        let client = Client::local(1);
        let body = Bytes::from(vec![0_u8; 1024 * 1024]);
        for _ in 0..READS {
            let (reads, to, body) = (
                reads.clone(),
                ReplySlot::new(&client, false, Cost::default()),
                body.clone(),
            );
            let request = request(&client);
            tokio::spawn(async move {
                let body = reads.run(&request, move || body).await.unwrap();
                to.send(Reply::new(0).with_body(body));
            });
        }
        let mut bodies = 0;
        while bodies < READS {
            assert!(!client.is_closed(), "after {bodies} replies");
            match client.take() {
                Outgoing::Chunks(chunks) => {
                    bodies += chunks
                        .iter()
                        .filter(|chunk| chunk.len() == body.len())
                        .count();
                    tokio::time::sleep(Duration::from_millis(1)).await;
                    client.written(chunks.iter().map(Bytes::len).sum());
                }
                Outgoing::Nothing => client.wait_queued().await,
                Outgoing::Closed => panic!("closed after {bodies} replies"),
            }
        }
    }
}

//! Admission control for reads that block on the disk.
//!
//! The number of concurrent reads is limited in total and for each requester, so a client that
//! reads an old backlog cannot starve other clients or block the runtime. The reads of a backlogged
//! connection wait until the client has read its earlier responses. The read of a numbered write
//! neither waits for that nor queues behind such reads, because it holds the window of all clients.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use quorumlog_raft::env::WriterMode;
use quorumlog_raft::sabotage::{self, Sabotage};
use tokio::sync::Semaphore;

use crate::api::Refusal;
use crate::cluster::request::Request;
use crate::limits::Quota;

/// The maximum number of concurrent disk reads on this node. Requesters are served first come,
/// first served.
const RUNNING_MAX: usize = 8;
/// The maximum number of concurrent disk reads for one requester.
const RUNNING_PER_REQUESTER_MAX: usize = 2;
/// The unit of fairness: a client connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Requester {
    Client(u64),
    /// A client's connection to a peer, by the client's address.
    Forwarded(SocketAddr),
    /// The writes of a client's connection to any node.
    Writer(SocketAddr),
}

/// The scheduler of blocking disk reads.
pub(crate) struct DiskReads {
    mode: WriterMode,
    running: Arc<Semaphore>,
    waiting: Arc<Quota>,
    shares: Mutex<BTreeMap<Requester, Arc<Semaphore>>>,
}

/// A handle to a requester's semaphore. Dropping the last handle removes the table entry.
struct Share<'a> {
    reads: &'a DiskReads,
    requester: Requester,
    permits: Arc<Semaphore>,
}

impl DiskReads {
    pub fn new(mode: WriterMode, waiting: Arc<Quota>) -> DiskReads {
        DiskReads {
            mode,
            running: Arc::new(Semaphore::new(RUNNING_MAX)),
            waiting,
            shares: Mutex::default(),
        }
    }

    /// Runs `read` on a blocking thread as soon as the limits permit.
    ///
    /// # Errors
    ///
    /// Returns [`Refusal::Busy`] if too many reads are waiting, the client has disconnected, or the
    /// blocking task fails.
    pub async fn run<T: Send + 'static>(
        &self,
        request: &Request,
        read: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Refusal> {
        let _waits = self
            .waiting
            .acquire(request.caller.owner(), request.read_weight())?;
        let share = self.share_of(request);
        let permit = share.permits.clone().acquire_owned().await;
        // Check for a backlog only now, after the requester's earlier responses have been queued.
        if let Requester::Client(_) = share.requester {
            request.wait_drained().await;
        }
        let running = self.running.clone().acquire_owned().await;
        if request
            .channel
            .as_ref()
            .is_some_and(|client| client.is_closed())
        {
            return Err(Refusal::Busy("the client has disconnected".to_string()));
        }
        let work = move || {
            let done = read();
            // The thread owns the permits, because it keeps reading if the request is cancelled.
            drop((permit, running));
            done
        };
        let done = self.mode.spawn_blocking(work).await;
        done.map_err(|error| Refusal::Busy(error.to_string()))
    }

    fn share_of(&self, request: &Request) -> Share<'_> {
        let requester = match &request.channel {
            _ if request.id.is_some() && !sabotage::on(Sabotage::WriteAwaitsClient) => {
                Requester::Writer(request.caller.address)
            }
            Some(client) => Requester::Client(client.id()),
            None => Requester::Forwarded(request.caller.address),
        };
        let mut shares = self.lock();
        let permits = shares.entry(requester);
        let permits =
            permits.or_insert_with(|| Arc::new(Semaphore::new(RUNNING_PER_REQUESTER_MAX)));
        Share {
            reads: self,
            requester,
            permits: permits.clone(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Requester, Arc<Semaphore>>> {
        self.shares.lock()
    }
}

impl Drop for Share<'_> {
    fn drop(&mut self) {
        let mut shares = self.reads.lock();
        // The last two references are the table's and this handle's. Queued and running reads hold
        // further references.
        if Arc::strong_count(&self.permits) <= 2 {
            shares.remove(&self.requester);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::sync::mpsc;
    use std::time::Duration;

    use bytes::Bytes;

    use super::*;
    use crate::api::{Caller, ClientChannel, ClientRequest, PullRequest};
    use crate::limits::Limits;
    use crate::protocol::frame::Reply;
    use crate::server::remoting::client::{Client, Cost, Outgoing, ReplySlot};

    fn request(client: &Arc<Client>) -> Request {
        let pull = ClientRequest::Pull(PullRequest::default());
        let request = Request::new(pull, Caller::NODE, tokio::time::Instant::now());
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
        for _ in 0..2 * RUNNING_MAX {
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
        while done.load(Ordering::Relaxed) < RUNNING_PER_REQUESTER_MAX {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        client.close();
        drop(gate);
        for read in running {
            read.await.unwrap();
        }
        assert_eq!(done.load(Ordering::Relaxed), RUNNING_PER_REQUESTER_MAX);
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

//! Packet delay, jitter and loss, implemented in user space with NFQUEUE. The kernel passes each
//! packet from the selected sources to a thread in the receiving node's namespace, which releases
//! the packet later or drops it. Delays are accurate to about one millisecond.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use nfq::{Message, Queue, Verdict};
use quorumlog_drills::cluster::{ClusterError, Network, tool};
use quorumlog_drills::rng::Rng;

/// The NFQUEUE number used in each namespace.
const NUMBER: u16 = 7;
/// Capacity of the netfilter queue in packets, enough for one second of delay at full speed.
const PACKETS_MAX: u32 = 100_000;
/// Polling interval while the netfilter packet queue is empty.
const LOOK_EVERY: Duration = Duration::from_micros(300);

/// The faults applied to each packet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Treatment {
    /// Probability that a packet is dropped, in percent.
    pub loss_percent: usize,
    /// Fixed delay of every packet.
    pub delay: Duration,
    /// Maximum additional random delay, which reorders packets.
    pub jitter: Duration,
}

/// An active packet queue. Dropping it releases the held packets and ends the fault.
pub struct Queued {
    stop: Arc<AtomicBool>,
    counts: Arc<Counts>,
    thread: Option<JoinHandle<()>>,
    /// The namespace from which `rules` are removed on drop.
    namespace: String,
    rules: Vec<String>,
}

#[derive(Default)]
struct Counts {
    passed: AtomicU64,
    lost: AtomicU64,
    overtaken: AtomicU64,
}

impl Queued {
    /// Returns the number of packets released so far.
    pub fn passed(&self) -> u64 {
        self.counts.passed.load(Ordering::Relaxed)
    }

    /// Returns the number of packets dropped so far.
    pub fn lost(&self) -> u64 {
        self.counts.lost.load(Ordering::Relaxed)
    }

    /// Returns the number of packets that were released after a later packet.
    pub(crate) fn overtaken(&self) -> u64 {
        self.counts.overtaken.load(Ordering::Relaxed)
    }

    /// Applies `treatment` to every packet that node `at` receives from the nodes `from`.
    pub(crate) fn start(
        network: &Network,
        at: usize,
        from: &[usize],
        treatment: Treatment,
        seed: u64,
    ) -> Result<Queued, ClusterError> {
        let node = &network.nodes[at];
        let handle = node.handle()?;
        let stop = Arc::new(AtomicBool::new(false));
        let counts = Arc::new(Counts::default());
        let (ready, begun) = std::sync::mpsc::channel();
        let work = Work {
            treatment,
            rng: Rng::new(seed),
            stop: Arc::clone(&stop),
            counts: Arc::clone(&counts),
        };
        let thread = std::thread::Builder::new()
            .name(format!("packets-n{at}"))
            .spawn(move || match handle.enter().and_then(|()| open()) {
                Ok(queue) => {
                    // The caller waits for this result.
                    let _waiting = ready.send(Ok(()));
                    work.run(queue);
                }
                Err(error) => {
                    let _waiting = ready.send(Err(error));
                }
            })
            .map_err(ClusterError::io("cannot start the packet thread"))?;
        let mut queued = Queued {
            stop,
            counts,
            thread: Some(thread),
            namespace: node.name().to_owned(),
            rules: Vec::new(),
        };
        let gone = || ClusterError::wrong("the packet thread", "exited unexpectedly");
        begun.recv().map_err(|_| gone())??;
        for source in from {
            let rule = format!(
                "INPUT -s {} -j NFQUEUE --queue-num {NUMBER} --queue-bypass",
                Network::address(*source)
            );
            node.tool("iptables-legacy", "-w -A").words(&rule).run()?;
            queued.rules.push(rule);
        }
        Ok(queued)
    }
}

impl Drop for Queued {
    fn drop(&mut self) {
        for rule in &self.rules {
            // This fails only if the namespace no longer exists.
            let _removed = tool("ip", "netns exec")
                .arg(&self.namespace)
                .words("iptables-legacy -w -D")
                .words(rule)
                .run();
        }
        self.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            // A panic in the thread has already been printed.
            let _ended = thread.join();
        }
    }
}

/// Probes NFQUEUE support for `chaos doctor`. It must be called inside a namespace.
pub(crate) fn trial() -> Result<(), ClusterError> {
    let rule = format!("INPUT -s 10.99.0.1 -j NFQUEUE --queue-num {NUMBER} --queue-bypass");
    open()?;
    tool("iptables-legacy", "-w -A").words(&rule).run()
}

fn open() -> Result<Queue, ClusterError> {
    let io = || ClusterError::io("the kernel's packet queue");
    let mut queue = Queue::open().map_err(io())?;
    queue.bind(NUMBER).map_err(io())?;
    queue.set_queue_max_len(NUMBER, PACKETS_MAX).map_err(io())?;
    // The verdict does not depend on the content, so copy only the headers.
    queue.set_copy_range(NUMBER, 64).map_err(io())?;
    queue.set_recv_gso(NUMBER, true).map_err(io())?;
    queue.set_nonblocking(true);
    Ok(queue)
}

struct Work {
    treatment: Treatment,
    rng: Rng,
    stop: Arc<AtomicBool>,
    counts: Arc<Counts>,
}

impl Work {
    fn run(mut self, mut queue: Queue) {
        // Held packets by release time. The sequence number breaks ties.
        let mut held: BTreeMap<(Instant, u64), Message> = BTreeMap::new();
        let mut number = 0;
        let mut newest_given = 0;
        loop {
            let stopping = self.stop.load(Ordering::Relaxed);
            let mut idle = true;
            while let Ok(mut packet) = queue.recv() {
                idle = false;
                if self.rng.percent(self.treatment.loss_percent) {
                    packet.set_verdict(Verdict::Drop);
                    self.counts.lost.fetch_add(1, Ordering::Relaxed);
                    let _gone = queue.verdict(packet);
                    continue;
                }
                number += 1;
                held.insert((self.due(), number), packet);
            }
            while let Some(first) = held.first_entry()
                && (stopping || first.key().0 <= Instant::now())
            {
                let ((_, number), mut packet) = first.remove_entry();
                packet.set_verdict(Verdict::Accept);
                // This fails only if the kernel has already dropped the packet.
                let _gone = queue.verdict(packet);
                self.counts.passed.fetch_add(1, Ordering::Relaxed);
                if number < newest_given {
                    self.counts.overtaken.fetch_add(1, Ordering::Relaxed);
                }
                newest_given = newest_given.max(number);
            }
            if stopping && idle {
                return;
            }
            if idle {
                std::thread::sleep(LOOK_EVERY);
            }
        }
    }

    fn due(&mut self) -> Instant {
        let jitter = usize::try_from(self.treatment.jitter.as_micros()).unwrap_or(usize::MAX);
        let more = Duration::from_micros(self.rng.below(jitter) as u64);
        Instant::now() + self.treatment.delay + more
    }
}

//! A model of an application that uses RocketMQ's clients: producers and consumers that find the
//! broker through a name server. It follows the group through changes of roles and addresses, so it
//! can run while an operator works on the group.
//!
//! The clients keep a ledger instead of a history, because the history checker assumes a Raft group
//! that never loses a message and never skips an offset. An [`Audit`] compares the ledger with the
//! stored messages.

mod clients;
pub(super) mod java;
mod ledger;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::task::JoinSet;

use self::clients::{GROUPS, Locator, QUEUES, TOPIC};
pub use self::ledger::{Audit, SendResult, Sent};
use self::ledger::{Ledger, Placed};
use crate::retry::retry;
use crate::wire::{Pull, Topic, WireError};

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Running producers and consumers of one topic. Dropping the value stops them.
pub struct Application {
    name_server: SocketAddr,
    ledger: Arc<Mutex<Ledger>>,
    _clients: JoinSet<()>,
}

impl Application {
    /// The topic that the application uses.
    pub const TOPIC: &str = TOPIC;

    /// Creates the topic and the consumer groups at the broker `master`, and starts the clients.
    ///
    /// # Errors
    ///
    /// Returns the last error if the broker has not accepted these requests after `within`.
    pub async fn start(
        name_server: SocketAddr,
        master: SocketAddr,
        within: Duration,
    ) -> Result<Application, WireError> {
        let prepare = async || {
            let broker = clients::connect(master).await?;
            broker.create_topic(&Topic::new(TOPIC, QUEUES)).await?;
            for group in GROUPS {
                group.join(&broker).await?;
                for queue in 0..QUEUES {
                    broker.commit_offset(group.name, TOPIC, queue, 0).await?;
                }
            }
            Ok::<(), WireError>(())
        };
        retry(within, POLL_INTERVAL, prepare).await?;
        let ledger = Arc::new(Mutex::new(Ledger::default()));
        let mut tasks = JoinSet::new();
        for queue in 0..QUEUES {
            tasks.spawn(clients::produce(name_server, queue, Arc::clone(&ledger)));
        }
        for group in GROUPS {
            tasks.spawn(group.consume(name_server, Arc::clone(&ledger)));
        }
        Ok(Application {
            name_server,
            ledger,
            _clients: tasks,
        })
    }

    /// Returns the sends that completed at or after `since`, in the order of completion.
    pub fn sends_since(&self, since: Instant) -> Vec<Sent> {
        let sends = &self.ledger.lock().sends;
        sends[sends.partition_point(|sent| sent.done < since)..].to_vec()
    }

    /// Waits until `count` sends that begin after this call have the given `result`. Returns false
    /// if `within` elapses first.
    pub async fn wait_for(&self, count: usize, result: SendResult, within: Duration) -> bool {
        let since = Instant::now();
        let reached = async || (self.count(result, since) >= count).then_some(()).ok_or(());
        retry(within, POLL_INTERVAL, reached).await.is_ok()
    }

    /// Returns the number of sends that began at or after `since` and had the given `result`.
    pub fn count(&self, result: SendResult, since: Instant) -> usize {
        let sends = &self.ledger.lock().sends;
        let recent = sends.iter().rev().take_while(|sent| sent.done >= since);
        let matching = recent.filter(|sent| sent.begun >= since && sent.result == result);
        matching.count()
    }

    /// Reads the topic from the master, waits until the consumers have passed the end of that read,
    /// and audits all sends that completed before this call. The clients keep running.
    ///
    /// A consumer that has not reached the end after `within` counts as having missed the rest.
    ///
    /// # Errors
    ///
    /// Returns the last error if the topic cannot be read within `within`.
    pub async fn audit(&self, within: Duration) -> Result<Audit, WireError> {
        let sends = self.ledger.lock().sends.len();
        let stored = retry(within, POLL_INTERVAL, async || self.read_topic().await).await?;
        let passed = async || {
            self.ledger
                .lock()
                .has_passed(&stored)
                .then_some(())
                .ok_or(())
        };
        let consumers_finished = retry(within, POLL_INTERVAL, passed).await.is_ok();
        Ok(Audit {
            consumers_finished,
            ..self.ledger.lock().audit(sends, &stored)
        })
    }

    async fn read_topic(&self) -> Result<Vec<Placed>, WireError> {
        let mut locator = Locator::of_master(self.name_server);
        let master = locator.connection().await?;
        let mut stored = Vec::new();
        for queue in 0..QUEUES {
            let end = master.max_offset(TOPIC, queue).await?;
            let pull = Pull::new(GROUPS[0].name, TOPIC, queue, 0);
            stored.extend(master.pull_up_to(pull, end).await?.iter().map(Placed::of));
        }
        Ok(stored)
    }
}

//! A temporary deployment with a running application, and the operator's actions on it. The drills
//! of operator procedures and the comparison of the replication modes share it.

use std::path::Path;
use std::time::{Duration, Instant};

use tempfile::TempDir;
use tokio::time::sleep;

use crate::cluster::{Broker, ClusterError, Deployment};
use crate::drill::phase::{CALIBRATION, Meter};
use crate::drill::scripts::{may_wait, millis};
use crate::drill::state::HEALTHY_WITHIN;
use crate::measure::speed::Speed;
use crate::measure::{End, Sample};
use crate::workload::{Application, Audit, Node, SendResult, Sent};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Time allowed for the first start. The machine's speed is not known yet, so it is generous.
const START_WITHIN: Duration = Duration::from_secs(180);

/// The way a mode replaces a failed leader.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Failover {
    /// The remaining nodes elect a leader.
    Automatic,
    /// An operator promotes a slave.
    Manual,
}

/// Places a send to one of `nodes` on the meter's time axis. A message that is stored without
/// `SEND_OK` has an unknown outcome, because a failover may lose it.
pub fn sample(sent: &Sent, nodes: &[Node], meter: &Meter) -> Sample {
    let (code, why) = (sent.code.unwrap_or(0), sent.result.to_string().into());
    let to = nodes.iter().find(|node| Some(node.address) == sent.to);
    Sample {
        to: to.map_or("", |node| &node.name).into(),
        begun: meter.at(sent.begun),
        done: meter.at(sent.done),
        end: match sent.result {
            SendResult::Ok => End::Good,
            SendResult::Refused => End::Refused { code, why },
            SendResult::NoMaster => End::Unreachable,
            _ => End::Unknown { code, why },
        },
    }
}

/// Running brokers and clients. Dropping the value stops them and deletes their files.
pub struct Rig {
    pub application: Application,
    pub brokers: Deployment,
    pub meter: Meter,
    /// The machine's speed during the latest calibration.
    baseline: Speed,
    _dir: TempDir,
}

impl Rig {
    /// Starts `count` brokers of the program `server` with the additional `keys`, and the clients.
    pub async fn start(
        server: &Path,
        failover: Failover,
        count: usize,
        keys: &str,
    ) -> Result<Rig, ClusterError> {
        let dir = TempDir::with_prefix("quorumlog-drill-")?;
        let mut brokers = Deployment::create(server, dir.path())?;
        match failover {
            Failover::Automatic => brokers.start_group(count, keys)?,
            Failover::Manual => {
                brokers
                    .start_master_and_slaves(count, keys, START_WITHIN)
                    .await?
            }
        }
        let leader = brokers.wait_in_sync(START_WITHIN).await?;
        let started =
            Application::start(brokers.name_server, brokers[leader].address, START_WITHIN);
        let application = started.await.map_err(|source| ClusterError::Wire {
            what: "creating the topic".to_owned(),
            source,
        })?;
        Ok(Rig {
            application,
            brokers,
            meter: Meter::start(true),
            baseline: Speed::default(),
            _dir: dir,
        })
    }

    /// Lets the clients run without a fault, and measures the machine's speed.
    pub async fn calibrate(&mut self) -> Result<(), ClusterError> {
        let since = Instant::now();
        self.meter.stalls.reset();
        sleep(CALIBRATION).await;
        self.wait_send_ok(since, millis(HEALTHY_WITHIN)).await?;
        self.baseline = Speed::of_sends(&self.samples(since));
        Ok(())
    }

    /// Returns the machine's speed since the latest calibration began.
    pub fn speed(&self) -> Speed {
        self.baseline.slowest(self.meter.stalls.speed())
    }

    /// Returns the sends that completed since `since`, on the meter's time axis.
    pub fn samples(&self, since: Instant) -> Vec<Sample> {
        let nodes = Vec::from_iter(self.brokers.iter().map(Broker::node));
        let sends = self.application.sends_since(since);
        Vec::from_iter(sends.iter().map(|sent| sample(sent, &nodes, &self.meter)))
    }

    /// Repeats `attempt`, which normally succeeds within `limit_ms`, for as long as the machine's
    /// speed can explain its failure. Gives up immediately if a broker has exited.
    pub async fn patiently<T>(
        &mut self,
        limit_ms: f64,
        mut attempt: impl AsyncFnMut(&mut Rig) -> Result<T, ClusterError>,
    ) -> Result<T, ClusterError> {
        let begun = Instant::now();
        loop {
            self.brokers.check_alive()?;
            match attempt(self).await {
                Err(exited @ ClusterError::Ended { .. }) => return Err(exited),
                Err(_) if may_wait(self.speed(), begun, limit_ms) => sleep(POLL_INTERVAL).await,
                outcome => return outcome,
            }
        }
    }

    /// Waits until all started brokers are in sync, and returns the leader's index.
    pub async fn wait_in_sync(&mut self) -> Result<usize, ClusterError> {
        let attempt = async |rig: &mut Rig| rig.brokers.wait_in_sync(Duration::from_secs(1)).await;
        self.patiently(millis(HEALTHY_WITHIN), attempt).await
    }

    /// Waits until a send that began at or after `since` returns `SEND_OK`.
    pub async fn wait_send_ok(
        &mut self,
        since: Instant,
        limit_ms: f64,
    ) -> Result<(), ClusterError> {
        let attempt = async |rig: &mut Rig| match rig.application.count(SendResult::Ok, since) {
            0 => Err(ClusterError::wrong(
                "no send returned SEND_OK",
                format!("waited for {} s", since.elapsed().as_secs()),
            )),
            _ => Ok(()),
        };
        self.patiently(limit_ms, attempt).await
    }

    /// Promotes `slave` to `role` with `quorumlog promote`, and makes the file of `master` that of
    /// a slave.
    pub async fn promote(
        &mut self,
        slave: usize,
        master: usize,
        role: &str,
    ) -> Result<(), ClusterError> {
        let file = self.brokers[slave].file.display().to_string();
        // On a slow machine, the command's own request to the slave can time out.
        let attempt = async |rig: &mut Rig| {
            let arguments = ["promote", &file, "--role", role, "--wait", "180"];
            rig.brokers.run(&arguments).await
        };
        self.patiently(0.0, attempt).await?;
        self.brokers[master].configure(&format!("brokerRole=SLAVE\nbrokerId={}", master + 1))
    }

    /// Starts all brokers that are down.
    pub fn start_all(&mut self) -> Result<(), ClusterError> {
        for at in 0..self.brokers.len() {
            if !self.brokers[at].is_started() {
                self.brokers.start(at)?;
            }
        }
        Ok(())
    }

    /// Reads all messages back, and audits all sends and deliveries so far.
    pub async fn audit(&self) -> Result<Audit, ClusterError> {
        let within_ms = self.speed().allowance_ms(millis(HEALTHY_WITHIN));
        let audit = self
            .application
            .audit(Duration::from_secs_f64(within_ms / 1000.0));
        audit.await.map_err(|source| ClusterError::Wire {
            what: "reading the messages back".to_owned(),
            source,
        })
    }
}

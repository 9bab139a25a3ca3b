//! The fixture of the drills that start their own brokers: a temporary deployment, an application,
//! and the operator's actions on them.

use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use tempfile::TempDir;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::cluster::{Balancer, Broker, ClusterError, Deployment, Observed, observe_all};
use crate::drill::phase::{CALIBRATION, Meter, Settings};
use crate::drill::report::{Drill, Verdict};
use crate::drill::scripts::{Done, may_wait, millis};
use crate::drill::state::HEALTHY_WITHIN;
use crate::history::Recorder;
use crate::measure::speed::Speed;
use crate::measure::{End, LABEL, Measured, NODES, Sample};
use crate::retry::retry;
use crate::wire::{Connection, Route, Topic, WireError};
use crate::workload::{Application, Audit, Node, SendResult, Sent, Stream, create_topic};

/// How long the clients keep running after they have resumed.
pub const AFTERWARDS: Duration = Duration::from_millis(500);
/// The time for which a new route must stay the same, because each node registers separately.
const ROUTE_SETTLES: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Time allowed for the first start. The machine's speed is not known yet, so it is generous.
const START_WITHIN: Duration = Duration::from_secs(180);

/// The arrangement of the brokers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Layout {
    /// A group that elects its leader.
    Group,
    /// A group whose last node is a witness.
    Witness,
    /// A group whose last node is a remote replica.
    Remote,
    /// A group with a load balancer as its group address.
    Balanced,
    /// Two groups. Faults hit the second.
    TwoGroups,
    /// A master and its slaves, one of which an operator promotes.
    MasterSlave,
}

/// Places a send to one of `nodes` on the meter's time axis. A message that is stored without
/// `SEND_OK` has an unknown outcome, because a failover may lose it.
fn sample(sent: &Sent, nodes: &[Node], meter: &Meter) -> Sample {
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
    /// The group that faults hit.
    pub brokers: Deployment,
    /// The earlier addresses of brokers that have moved. They keep old sends in the timeline.
    pub former_nodes: Vec<Node>,
    spared: Option<Deployment>,
    balancer: Option<Balancer>,
    pub meter: Meter,
    /// Records the faults and the brokers' roles for the timeline.
    pub recorder: Arc<Recorder>,
    observers: Vec<JoinSet<()>>,
    /// The time at which the latest fault had taken effect.
    pub fault_at: Instant,
    /// Time for the brokers to get in sync. A slow machine extends it.
    pub in_sync_within: Duration,
    /// The machine's speed during the latest calibration.
    baseline: Speed,
    _dir: TempDir,
}

impl Rig {
    /// Starts `count` brokers of the program `server` in each group, with the additional `keys`.
    /// The application has no clients yet.
    pub async fn start(
        server: &Path,
        layout: Layout,
        count: usize,
        keys: &str,
    ) -> Result<Rig, ClusterError> {
        let dir = TempDir::with_prefix("quorumlog-drill-")?;
        let mut brokers = Deployment::create(server, dir.path())?;
        let (mut spared, mut balancer) = (None, None);
        match layout {
            Layout::Group => brokers.start_group(count, keys)?,
            Layout::Witness => brokers.start_group_with_last(count, keys, "witness=true")?,
            Layout::Remote => brokers.start_group_with_last(count, keys, "asyncLearner=true")?,
            Layout::Balanced => {
                let address = balancer
                    .insert(Balancer::start(Ipv4Addr::LOCALHOST).await?)
                    .address;
                brokers.start_group(count, &format!("{keys}\nbrokerGroupAddress={address}"))?;
            }
            Layout::TwoGroups => {
                brokers.start_group(count, keys)?;
                brokers = spared.insert(brokers).beside("broker-b");
                brokers.start_group(count, keys)?;
            }
            Layout::MasterSlave => {
                let started = brokers.start_master_and_slaves(count, keys, START_WITHIN);
                started.await?;
            }
        }
        brokers.wait_in_sync(START_WITHIN).await?;
        let meter = Meter::start(true);
        Ok(Rig {
            application: Application::new(&[brokers.name_server], "", Route::default()),
            brokers,
            former_nodes: Vec::new(),
            spared,
            balancer,
            recorder: meter.recorder_in_memory(),
            meter,
            observers: Vec::new(),
            fault_at: Instant::now(),
            in_sync_within: HEALTHY_WITHIN,
            baseline: Speed::default(),
            _dir: dir,
        })
    }

    /// Starts the clients of [`Application::start`].
    pub async fn with_clients(mut self) -> Result<Rig, ClusterError> {
        let leader = self.brokers.wait_in_sync(START_WITHIN).await?;
        let master = self.brokers[leader].address;
        let started = Application::start(self.brokers.name_server, master, START_WITHIN);
        self.application = started.await.map_err(failed("creating the topic"))?;
        Ok(self)
    }

    /// Creates `topic` on every group, and a new application with the complete route and no
    /// clients. The balancer then prefers the leader, which is the worst case.
    pub async fn new_application(&mut self, topic: &str) -> Result<(), ClusterError> {
        let config = Topic::new(topic, Application::QUEUES);
        for group in self.spared.iter_mut().chain([&mut self.brokers]) {
            let mut nodes: Vec<_> = group.iter().map(Broker::node).collect();
            nodes.rotate_left(group.wait_in_sync(START_WITHIN).await?);
            if let Some(balancer) = &self.balancer {
                balancer.set_nodes(nodes.iter().map(|node| node.address).collect());
            }
            let created = create_topic(&nodes, &config, START_WITHIN).await;
            created.map_err(failed("creating the topic"))?;
        }
        let address = self.brokers.name_server;
        let settled = async || {
            let name_server = Connection::open(address, Application::TIMEOUT).await?;
            let route = name_server.route(topic).await?;
            sleep(ROUTE_SETTLES).await;
            let has_master = |group: &Deployment| route.has_master(&group.broker_name);
            if self.groups().all(has_master) && name_server.route(topic).await? == route {
                return Ok(Application::new(&[address], topic, route));
            }
            Err(WireError::Malformed("the route is incomplete".to_owned()))
        };
        let application = retry(START_WITHIN, POLL_INTERVAL, settled).await;
        self.application = application.map_err(failed("waiting for the route"))?;
        Ok(())
    }

    fn groups(&self) -> impl Iterator<Item = &Deployment> {
        self.spared.iter().chain([&self.brokers])
    }

    /// Returns the nodes of `group`. With two groups, `n0` of `broker-b` is named `b-n0`.
    fn nodes_of(&self, group: &Deployment) -> Vec<Node> {
        let mut nodes: Vec<_> = group.iter().map(Broker::node).collect();
        let letter = group.broker_name.trim_start_matches("broker-");
        for node in nodes.iter_mut().filter(|_| self.spared.is_some()) {
            node.name = format!("{letter}-{}", node.name);
        }
        nodes
    }

    /// Returns the nodes of all groups.
    pub fn nodes(&self) -> Vec<Node> {
        self.groups()
            .flat_map(|group| self.nodes_of(group))
            .collect()
    }

    /// Starts new observers. An observer follows only one group, and a recovery creates another.
    pub fn observe(&mut self) {
        let observe = |group| {
            let nodes = self.nodes_of(group).into_iter().map(Observed::from);
            observe_all(nodes.collect(), &self.recorder)
        };
        self.observers = self.groups().map(observe).collect();
    }

    /// Records the start of `fault` on `victims`. `label` describes the fault, given their names.
    pub fn announce(&self, fault: &str, victims: &[usize], label: impl Fn(&str) -> String) -> Done {
        let nodes = self.nodes_of(&self.brokers);
        let names = Vec::from_iter(victims.iter().map(|at| nodes[*at].name.as_str())).join(", ");
        let (hit, begun) = (label(&names), self.meter.now());
        self.recorder
            .fault_start(fault, &[(LABEL, &hit), (NODES, &names)]);
        Done {
            hit,
            begun,
            ..Done::default()
        }
    }

    /// Kills `victims` in order, and sets [`Rig::fault_at`].
    pub fn kill(&mut self, victims: &[usize]) {
        victims.iter().for_each(|at| self.brokers.kill(*at));
        self.fault_at = Instant::now();
    }

    /// Ends the repetition `done` with the `outcome` of its recovery.
    pub fn conclude(&self, done: &mut Done, outcome: Result<(), ClusterError>) {
        done.crashed = matches!(outcome, Err(ClusterError::Ended { .. }));
        done.problem = outcome.err().map(|error| error.to_string());
        done.until = self.meter.now();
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

    /// Returns the unordered sends that completed since `since`, on the meter's time axis.
    pub fn samples(&self, since: Instant) -> Vec<Sample> {
        let nodes = [self.nodes(), self.former_nodes.clone()].concat();
        let sends = self.application.sends_since(since);
        let unordered = sends.iter().filter(|sent| sent.stream == Stream::Producer);
        Vec::from_iter(unordered.map(|sent| sample(sent, &nodes, &self.meter)))
    }

    /// Returns the roles and faults so far, with the given `writes`.
    pub fn measured(&self, writes: Vec<Sample>) -> Measured {
        let mut measured = self.meter.look(Measured::clone);
        measured.writes = writes;
        measured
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
            for group in self.spared.iter_mut().chain([&mut self.brokers]) {
                group.check_alive()?;
            }
            match attempt(self).await {
                Err(exited @ ClusterError::Ended { .. }) => return Err(exited),
                Err(_) if may_wait(self.speed(), begun, limit_ms) => sleep(POLL_INTERVAL).await,
                outcome => return outcome,
            }
        }
    }

    /// Waits until all started brokers are in sync, and returns the leader's index.
    pub async fn wait_in_sync(&mut self) -> Result<usize, ClusterError> {
        let attempt = async |rig: &mut Rig| {
            if let Some(spared) = &mut rig.spared {
                spared.wait_in_sync(Duration::from_secs(1)).await?;
            }
            rig.brokers.wait_in_sync(Duration::from_secs(1)).await
        };
        self.patiently(millis(self.in_sync_within), attempt).await
    }

    /// Waits until a send that began at or after `since` returns `SEND_OK`.
    pub async fn wait_send_ok(
        &mut self,
        since: Instant,
        limit_ms: f64,
    ) -> Result<(), ClusterError> {
        let attempt = async |rig: &mut Rig| match rig.application.count(SendResult::Ok, since) {
            0 => Err(stalled("no send returned SEND_OK", since)),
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
            let arguments = ["promote", &file, "--role", role, "--timeout", "180s"];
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

    /// Starts all brokers that are down, and waits until they are in sync.
    pub async fn repair(&mut self) -> Result<(), ClusterError> {
        self.start_all()?;
        self.wait_in_sync().await.map(drop)
    }

    /// Reads all messages back, and audits all sends and deliveries so far.
    pub async fn audit(&self) -> Result<Audit, ClusterError> {
        let within_ms = self.speed().allowance_ms(millis(HEALTHY_WITHIN));
        let within = Duration::from_secs_f64(within_ms / 1000.0);
        let audit = self.application.audit(within, within).await;
        audit.map_err(failed("reading the messages back"))
    }

    /// Stops the brokers. Their logs are kept unless all guarantees of `drill` held.
    pub fn close(self, drill: Drill, settings: &Settings) -> Drill {
        if drill.verdict != Verdict::Held || settings.keep_histories {
            let brokers = self.groups().flat_map(|group| group.iter());
            for (broker, node) in brokers.zip(self.nodes()) {
                let name = format!("{}-{}.log", drill.name, node.name);
                // The report is complete without the logs.
                let _copied = fs_err::copy(&broker.log_file, settings.out.join(name));
            }
        }
        drill
    }
}

/// Returns the error of a wait that began at `since`.
pub fn stalled(what: &str, since: Instant) -> ClusterError {
    ClusterError::wrong(what, format!("waited for {} s", since.elapsed().as_secs()))
}

/// Returns a function that adds the step `what` to an error.
pub fn failed(what: &str) -> impl FnOnce(WireError) -> ClusterError {
    let what = what.to_owned();
    move |source| ClusterError::Wire { what, source }
}

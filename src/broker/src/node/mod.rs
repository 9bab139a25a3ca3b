//! Assembles and runs one node.
//!
//! [`start`] is the only way to build a node: `quorumlog serve`, the in-process tests and the
//! simulation all call it. Startup has these steps:
//!
//! 1. Check the data directory, and bind the client ports without listening on them. A port
//!    conflict therefore fails the start before the log is opened.
//! 2. Determine the node's identity and role. A new slave waits here until it finds its master.
//! 3. Recover the log and the store, and start Raft.
//! 4. Record the role, start the broker, listen for clients, and register with the name servers.
//!    A master then consults its replicas in the background, and serves only reads until it leads.
//!
//! A witness has no store and no broker. It runs only Raft and the ports that report its status.
//!
//! Files, time and connections go through [`Env`]. Only the HTTP port and the files of TLS use the
//! operating system directly.

mod controller_port;
mod controller_voters;
pub mod data_dir;
mod error;
pub mod listeners;
mod lookup;
mod master_discovery;
mod raft_config;
pub mod recover;
mod registration;
pub mod rehearsal;
pub mod role;
pub mod salvage;
mod voter_list;

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorumlog_client::tls::{SecureNet, TlsError};
use quorumlog_config::{Config, Reach, is_loopback};
use quorumlog_raft::group::{OnFatal, StartRole, exit_process};
use quorumlog_raft::{Group, Level, LogReader, RaftConfig, StateMachine};
use quorumlog_runtime::env::Env;
use quorumlog_runtime::tasks::Tasks;
use quorumlog_store::{Machine, Store};
use tokio::sync::{Notify, watch};
use tokio::time::timeout;

use self::controller_port::ControllerPort;
pub use self::error::{ReloadError, StartError};
use self::listeners::BoundPorts;
use self::raft_config::raft_config;
use self::role::RoleFiles;
use crate::handlers::Node;
use crate::handlers::context::long_poll::LongPolls;
use crate::handlers::status::witness::{Witness, WitnessSlot};
use crate::routing::router::Router;
use crate::routing::router::peer_slot::PeerSlot;

/// Time limit of [`RunningNode::shutdown`].
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// Part of [`SHUTDOWN_TIMEOUT`] that client connections get to receive their last responses.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(1500);

type WrapMachine = Box<dyn FnOnce(Machine) -> Box<dyn StateMachine> + Send>;

/// Settings of one start that are not in the configuration file. The default suits production.
pub struct StartOptions {
    /// Lets a majority of empty nodes create the group without the unreachable nodes. Has no
    /// effect if a responding node has data.
    pub bootstrap: bool,
    /// Lets a master lead without its unreachable replicas, and removes them. This can lose
    /// messages.
    pub alone: bool,
    /// Whether to open the client ports and the HTTP port. If `false`, the caller passes requests
    /// to [`RunningNode::router`].
    pub open_ports: bool,
    /// The highest format level that the node reads. The simulation sets it for each node.
    pub level_max: Level,
    /// Called when the node cannot write its log, or loses a task. The default exits the process.
    pub on_fatal: OnFatal,
    /// Wraps the state machine, so that the simulation can observe applied entries.
    pub wrap_machine: WrapMachine,
    /// Overrides Raft settings that have no configuration key.
    pub adjust_raft: Box<dyn FnOnce(&mut RaftConfig) + Send>,
}

impl Default for StartOptions {
    fn default() -> Self {
        StartOptions {
            bootstrap: false,
            alone: false,
            open_ports: true,
            level_max: Level::of_process(),
            on_fatal: exit_process(),
            wrap_machine: Box::new(|machine| Box::new(machine)),
            adjust_raft: Box::new(|_| {}),
        }
    }
}

/// The layer of a node above Raft.
enum Service {
    Broker(Arc<Router<Node>>),
    Witness(Arc<Witness>),
}

/// A started node. Call [`RunningNode::shutdown`] to stop it: dropping the value aborts its tasks
/// but leaves Raft running.
pub struct RunningNode {
    service: Service,
    /// Each client port holds a receiver until its last connection has closed.
    open_ports: watch::Sender<()>,
    /// All tasks of the node, except those of Raft.
    tasks: Tasks,
    /// Set if the operator accepted a loss for this start, so that a restart can pass that on.
    alone: Option<RoleFiles>,
    /// Notified if another broker in controller mode turns out to have this node's id.
    id_conflict: Arc<Notify>,
}

/// Starts a node on the current Tokio runtime. The node may not know a leader yet when this
/// returns.
///
/// The call has no time limit: a new slave waits for its master, and a new master for a name
/// server. Cancelling it leaves the data directory as consistent as a crash would.
///
/// # Errors
///
/// Fails if the data directory or a port is unusable, or if the configured role conflicts with the
/// data directory or with the other brokers. See [`StartError`].
#[inline(never)]
pub fn start(
    config: Config,
    env: Env,
    options: StartOptions,
) -> BoxFuture<'static, Result<RunningNode, StartError>> {
    // Without the box, the broker would be compiled again in each crate that starts a node.
    Box::pin(assemble(config, env, options))
}

async fn assemble(
    mut config: Config,
    env: Env,
    options: StartOptions,
) -> Result<RunningNode, StartError> {
    if options.open_ports {
        config.reach.check()?;
    }
    let on_fatal = Arc::new(options.on_fatal);
    let on_task_exit = on_fatal.clone();
    let tasks = Tasks::new(move |reason| on_task_exit(reason));
    let mut env = secured(env, &config)?;
    let controller_port = ControllerPort::install(&config, &mut env);
    quorumlog_raft::log::check_readable(&*env.files, &config.dir, options.level_max)
        .map_err(quorumlog_raft::StartError::from)?;
    let owner = quorumlog_raft::log::identity_in(&*env.files, &config.dir);
    if owner
        .as_ref()
        .is_some_and(|owner| quorumlog_raft::log::is_rehearsal(&owner.group))
    {
        rehearsal::check(&config)?;
    }
    data_dir::prepare(&*env.files, &config.dir)?;
    let ports = if options.open_ports {
        Some(BoundPorts::bind(&*env.ports, &mut config, &tasks).await?)
    } else {
        None
    };

    if let Some(owner) = &owner {
        voter_list::check_not_cloned(&config, &env, owner).await?;
    }
    controller_voters::locate(&mut config, &env).await?;
    let role_files = RoleFiles::new(&env, &config.dir);
    let mut history = role_files.take()?;
    history.alone |= options.alone;
    role::identify(&mut config, &env, &history).await?;
    let role = role::plan_start(&config, &history);
    let expands = role == StartRole::ExpandToVoters;
    let mut raft = RaftConfig {
        role,
        roster_source: config
            .is_master_slave()
            .then(|| lookup::roster_source(&config, &env)),
        bootstraps: options.bootstrap,
        level_max: options.level_max,
        ..raft_config(&config)
    };
    (options.adjust_raft)(&mut raft);
    let on_fatal = Box::new(move |reason| on_fatal(reason));
    if config.is_witness {
        let witness = start_witness(config, raft, env, on_fatal, &tasks).await?;
        if let Some(port) = controller_port {
            port.witness.get_or_init(|| Arc::downgrade(&witness));
        }
        return RunningNode::serve(Service::Witness(witness), tasks, None, ports).await;
    }

    let (long_polls, slot) = (Arc::new(LongPolls::default()), PeerSlot::default());
    let (wrap, polls) = (options.wrap_machine, long_polls.clone());
    let (group, store) = start_group(raft, env, slot.clone(), polls, wrap, on_fatal).await?;
    let alone = history.alone.then(|| role_files.clone());
    let prepared = check_not_withdrawn(&config, &group, &store)
        .and_then(|()| role_files.maintain(config.role, expands, &group, &tasks));
    if let Err(error) = prepared {
        group.shutdown().await;
        return Err(error);
    }

    voter_list::record(&config, &*group.env().files);
    let router = crate::handlers::start(config, group.clone(), store, long_polls, &tasks);
    let voters = voter_list::maintain(group, router.node.loaded.subscribe());
    tasks.spawn("voter list", voters);
    slot.set(&router);
    if let Some(port) = controller_port {
        port.router.get_or_init(|| Arc::downgrade(&router));
    }
    RunningNode::serve(Service::Broker(router), tasks, alone, ports).await
}

/// Checks that a node does not move to loopback by default, after it has announced another address.
fn check_not_withdrawn(config: &Config, group: &Group, store: &Store) -> Result<(), StartError> {
    // The announcements in a rehearsal's log are those of the original's nodes.
    if config.reach != Reach::ThisMachine || group.is_rehearsal() {
        return Ok(());
    }
    // The cache can be newer than the checkpoint from which the store has started.
    let mut announced = store.cached_nodes().iter().cloned().chain(store.nodes());
    match announced.find(|info| info.node == group.node()) {
        Some(own) if !is_loopback(&own.address) => Err(StartError::Withdrawn(own.address)),
        _ => Ok(()),
    }
}

/// Recovers the log, and starts Raft without a store.
async fn start_witness(
    config: Config,
    raft: RaftConfig,
    env: Env,
    on_fatal: OnFatal,
    tasks: &Tasks,
) -> Result<Arc<Witness>, StartError> {
    let slot = Arc::new(WitnessSlot::default());
    let group = Group::start_witness(raft, env, slot.clone(), on_fatal).await?;
    Ok(Witness::start(config, group, &slot, tasks))
}

/// Recovers the log and the store, and starts Raft.
async fn start_group(
    raft: RaftConfig,
    env: Env,
    slot: PeerSlot<Node>,
    long_polls: Arc<LongPolls>,
    wrap_machine: WrapMachine,
    on_fatal: OnFatal,
) -> Result<(Group, Store), StartError> {
    // The store needs the recovered log, and Raft needs the store's state machine. Raft therefore
    // calls `open_store` between the two steps.
    let (store_sender, store) = std::sync::mpsc::sync_channel(1);
    let (store_dir, store_env) = (raft.dir.clone(), env.clone());
    let open_store = move |log: LogReader| {
        let (store, machine) =
            Store::open(&store_dir, &store_env, log).map_err(|e| e.to_string())?;
        store.set_arriving_listener(long_polls);
        // Sending fails only if the start was cancelled.
        let _ = store_sender.send(store);
        Ok(wrap_machine(machine))
    };
    let group = Group::start(raft, env, open_store, Arc::new(slot), on_fatal).await?;
    Ok((group, store.try_recv().expect("Raft has opened the store")))
}

/// Returns `env` with the network of a node, which uses the cluster secret. Blocks.
///
/// # Errors
///
/// Fails if the cluster secret or a certificate cannot be read.
pub fn secured(env: Env, config: &Config) -> Result<Env, TlsError> {
    let net = SecureNet::of_node(env.net.clone(), &config.security, &config.name_servers)?;
    Ok(Env { net, ..env })
}

impl RunningNode {
    /// Listens for clients, and starts the tasks that contact other brokers and name servers.
    async fn serve(
        service: Service,
        tasks: Tasks,
        alone: Option<RoleFiles>,
        ports: Option<BoundPorts>,
    ) -> Result<RunningNode, StartError> {
        let node = RunningNode {
            service,
            open_ports: watch::Sender::default(),
            tasks,
            alone,
            id_conflict: Arc::default(),
        };
        let listening = ports.map(|ports| match &node.service {
            Service::Broker(router) => ports.serve(router, &node.tasks, &node.open_ports),
            Service::Witness(witness) => ports.serve_witness(witness, &node.tasks),
        });
        if let Some(Err(error)) = listening {
            node.shutdown().await;
            return Err(error);
        }
        node.start_discovery();
        Ok(node)
    }

    fn start_discovery(&self) {
        let (group, tasks, conflict) = (self.group(), &self.tasks, self.id_conflict.clone());
        let voters = controller_voters::follow(self.config().clone(), group.clone(), conflict);
        tasks.spawn_finite("controller voters", voters);
        let Service::Broker(router) = &self.service else {
            return;
        };
        let node = &router.node;
        // A master takes over only after a lookup, even in a rehearsal, which has no name server.
        if group.standing().is_some() || group.is_learner() {
            tasks.spawn("master discovery", master_discovery::run(node.clone()));
        }
        // Every registration and claim starts below. A rehearsal makes none.
        if group.is_rehearsal() {
            return;
        }
        // A remote replica is in no route of the main site.
        if !node.config.is_remote() && !node.config.name_servers.is_empty() {
            let registrations = registration::follow_list(node.clone(), tasks.handle());
            tasks.spawn("list of name servers", registrations);
        }
    }

    /// Returns the entry point for client requests, which also gives access to the node's state.
    ///
    /// # Panics
    ///
    /// Panics if the node is a witness.
    pub fn router(&self) -> &Arc<Router<Node>> {
        match &self.service {
            Service::Broker(router) => router,
            Service::Witness(_) => panic!("a witness has no router"),
        }
    }

    /// Returns the node's Raft group.
    pub fn group(&self) -> &Group {
        match &self.service {
            Service::Broker(router) => &router.node.routing.group,
            Service::Witness(witness) => &witness.group,
        }
    }

    /// Returns the configuration, with the identity that the node has determined at its start.
    pub fn config(&self) -> &Config {
        match &self.service {
            Service::Broker(router) => &router.node.config,
            Service::Witness(witness) => &witness.config,
        }
    }

    /// Applies the [reloaded keys](Config::reloaded_keys) of `file`.
    ///
    /// # Errors
    ///
    /// Fails without any effect if the file needs a restart, or would cost the majority.
    pub fn reload(&self, file: &Config) -> Result<(), ReloadError> {
        file.reach.check()?;
        let config = Arc::new(self.config().reloaded(file)?);
        let group = self.group();
        if config.is_dledger_voter() {
            group.set_peers(&config.group.peers)?;
        }
        group.set_peer_whitelist(config.access.peer_networks());
        match &self.service {
            Service::Broker(router) => router.node.reload(config),
            Service::Witness(witness) => drop(witness.loaded.send_replace(config)),
        }
        Ok(())
    }

    /// Waits until the node must be shut down and started again, and returns the reason. This
    /// happens when the node must truncate its log, has received a snapshot, or may have a wrong
    /// id.
    pub async fn must_restart(&self) -> &'static str {
        let group = self.group();
        let reason = tokio::select! {
            biased;
            reason = group.must_restart() => reason,
            () = self.id_conflict.notified() => {
                "this node's id conflicts with the ids of the other brokers: restarting to check it"
            }
        };
        let is_candidate = group
            .standing()
            .is_some_and(|now| now.borrow().is_candidate);
        if let Some(role_files) = self.alone.as_ref().filter(|_| is_candidate)
            && let Err(error) = role_files.set_alone(true)
        {
            tracing::warn!("{error}");
        }
        reason
    }

    /// Stops the node gracefully, within 5 seconds.
    ///
    /// A leader first transfers leadership, and forwards client requests to its successor until
    /// its connections are closed. The tasks stop last, because those requests need them.
    pub async fn shutdown(self) {
        let steps = async {
            self.group().transfer().await;
            if let Service::Broker(router) = &self.service {
                router.node.routing.stop_serving();
            }
            let _ = timeout(DRAIN_TIMEOUT, self.open_ports.closed()).await;
            self.group().shutdown().await;
            self.tasks.stop().await;
        };
        if timeout(SHUTDOWN_TIMEOUT, steps).await.is_err() {
            tracing::warn!(
                "shutdown did not finish within {SHUTDOWN_TIMEOUT:?}; acknowledged messages are \
                 already in the log"
            );
        }
    }
}

#[cfg(test)]
pub(crate) mod tests;

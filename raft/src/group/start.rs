//! Startup of a node: opens and repairs the log, and starts the Raft core and the background tasks.
//!
//! A task that ends when the core or the log stops is started with `spawn_finite`. The watchdog
//! then reports the cause, which a report of that task's exit would hide.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::{Config, SnapshotPolicy};
use quorumlog_runtime::env::{Env, PeerListener, WriterMode, random};
use quorumlog_runtime::sabotage::{self, Sabotage};
use quorumlog_runtime::tasks::Tasks;
use rand::Rng;
use tokio::sync::watch;

use super::config::{MasterClaim, RaftConfig, StartError, StartRole};
use super::election::campaigns;
use super::election::observer::Observer;
use super::election::witness::WitnessLeadership;
use super::gate::admission::LastOpen;
use super::gate::disk_space::DiskSpace;
use super::gate::proposal::Budget;
use super::gate::storing::OwnDisk;
use super::health::monitor::Monitor;
use super::inbound::RaftInbound;
use super::inner::Inner;
use super::leadership::connectivity::Connectivity;
use super::leadership::contact::LeaderContact;
use super::leadership::transfer::Transfers;
use super::maintenance::install::{self, Install};
use super::maintenance::remedy::with_remedy;
use super::maintenance::repair::{self, Starting};
use super::maintenance::tail::{self, Boundaries, TailMachine};
use super::maintenance::watchdog::{self, OnFatal};
use super::maintenance::{purge, scrub};
use super::membership::lost_data::LostDataGuard;
use super::membership::{bootstrap, fencing, forks, generation, roles};
use super::promotion::replica::Replica;
use super::promotion::supervisor::Supervisor;
use super::promotion::{self, expand, masterless};
use super::view::Views;
use super::{before_start, view};
use crate::log::{Log, LogReader, OpenError, Options, Vote, check_readable, lost_vote};
use crate::peer::{self, CatchUp, Identity, Links, Network};
use crate::storage::{LogStore, MachineAdapter, RaftNode};
use crate::types::{BoxError, DATA_VOTERS_MIN, NodeName, PeerService, StateMachine};

/// Builds the state machine from the recovered log.
type MakeMachine = Box<dyn FnOnce(LogReader) -> Result<Box<dyn StateMachine>, BoxError> + Send>;

/// Implements [`super::Group::start`].
///
/// An `async fn` is compiled in the crate that polls it. The box keeps openraft, which is generic,
/// from being compiled again for every executable.
#[inline(never)]
pub(super) fn start(
    config: RaftConfig,
    env: Env,
    make: MakeMachine,
    service: Arc<dyn PeerService>,
    on_fatal: OnFatal,
) -> BoxFuture<'static, Result<Inner, StartError>> {
    Box::pin(async move {
        let started = run(config.clone(), env, make, service, on_fatal).await;
        started.map_err(|error| with_remedy(&config, error))
    })
}

/// The protocol by which a node gets its role.
#[derive(Clone, Copy)]
enum Mode {
    Elections,
    /// The node runs a takeover if it has a claim.
    MasterSlave(Option<MasterClaim>),
}

/// A node whose log and state machine are ready for the Raft core.
struct Recovered {
    config: RaftConfig,
    env: Env,
    us: Identity,
    mode: Mode,
    store: LogStore,
    machine: MachineAdapter,
}

/// The destination of fatal errors. It ignores them during a shutdown, which stops the core.
#[derive(Clone)]
struct Fatal {
    stopping: Arc<AtomicBool>,
    on_fatal: Arc<OnFatal>,
}

impl Fatal {
    fn report(&self, reason: String) {
        if !self.stopping.load(Ordering::Acquire) {
            (self.on_fatal)(reason);
        }
    }

    fn new_tasks(&self) -> Tasks {
        let fatal = self.clone();
        Tasks::new(move |reason| fatal.report(reason))
    }
}

async fn run(
    config: RaftConfig,
    env: Env,
    make: MakeMachine,
    service: Arc<dyn PeerService>,
    on_fatal: OnFatal,
) -> Result<Inner, StartError> {
    check(&config)?;
    let stopping = Arc::default();
    let on_fatal = Arc::new(on_fatal);
    let fatal = Fatal { stopping, on_fatal };
    let repairing = fatal.new_tasks();
    let boundaries = Boundaries::default();
    let make = match config.is_witness {
        true => witness_machine(boundaries.clone()),
        false => make,
    };
    let recovered = recover(config, env, make, &repairing, fatal.clone()).await?;
    let mode = recovered.mode;
    let views = Views::new(recovered.config.node, recovered.config.is_witness);
    let mut node = start_core(recovered, service, &views, &fatal).await?;
    // Stop startup repair, which may hold the peer port.
    repairing.stop().await;
    if node.config.repairs {
        spawn_repair(&node);
    }
    let listener = listen_as_member(&node).await;
    if listener.is_err() {
        // Report the original error, not the result of the shutdown.
        let _ = node.raft.shutdown().await;
    }
    let listener = listener?;
    bootstrap::connect_members(&node.raft, &node.links).await;
    node.disk_space.update(&node.env);
    if let Mode::MasterSlave(claim) = mode {
        node.replica = Some(spawn_master_slave(&node, claim).await);
    }
    let membership_changes = views.membership.subscribe();
    spawn_replication(&node, listener, views);
    spawn_membership(&node, mode, membership_changes);
    if node.config.is_witness {
        spawn_witness(&node, boundaries);
    }
    spawn_monitors(&node, fatal);
    Ok(node)
}

fn witness_machine(boundaries: Boundaries) -> MakeMachine {
    Box::new(move |reader| {
        let last = reader.snapshot()?.map(|snapshot| snapshot.mark);
        Ok(Box::new(TailMachine { last, boundaries }))
    })
}

/// Opens the log, completes interrupted changes, and restores the state machine. Damage that these
/// steps find is repaired by a task in `repairing`.
async fn recover(
    mut config: RaftConfig,
    env: Env,
    make: MakeMachine,
    repairing: &Tasks,
    fatal: Fatal,
) -> Result<Recovered, StartError> {
    check_readable(&*env.files, &config.dir, config.level_max)?;
    generation::load(&mut config, &*env.files)?;
    let us = identity(&config);
    let history = us.history.clone();
    history.update(|own| *own = crate::history::file::read(&*env.files, &config.dir));
    let starting = Starting::new(&config, &us, &env);
    let log = open_repaired(&config, &env, &starting).await?;
    if config.repairs {
        let restart = move |reason: String| fatal.report(reason);
        let repair = starting.clone().repair_open(log.clone(), restart);
        repairing.spawn_finite("startup repair", repair);
    }
    let io = |source| OpenError::io(&config.dir, source);
    promotion::apply_pending_truncation(&log)
        .await
        .map_err(io)?;
    starting.begin_at_snapshot(&log).await?;
    check_vote(&config, &log).await?;
    accept_new_sole_voter(&config, &log).await?;
    if config.expands_to_voters() {
        expand::expand_to_voters(&config, &log, &us, &env).await?;
    }
    // A master with a new directory bootstraps the group instead of running a takeover.
    let is_new = log.appended().is_none() && !config.requests_promotion();
    let mode = match config.role {
        StartRole::Master(claim) => Mode::MasterSlave((!is_new).then_some(claim)),
        StartRole::Slave => Mode::MasterSlave(None),
        _ => Mode::Elections,
    };
    let is_master_slave = matches!(mode, Mode::MasterSlave(_));
    if is_master_slave {
        masterless::commit_stored(&log).await.map_err(io)?;
    }
    let reader = log.reader();
    let machine = blocking(&env, move || make(reader)).await?;
    let machine = machine.map_err(|error| StartError::State(error.to_string()))?;
    let machine = MachineAdapter::new(log.clone(), machine).map_err(core_error)?;
    let store = LogStore {
        node: config.node,
        log,
        applied: machine.applied(),
        has_sole_voter: config.peers.len() == 1,
        is_master_slave,
        history,
        clock: env.clock.clone(),
    };
    let loaded = store.load_history(machine.mark.as_ref()).await;
    loaded.map_err(core_error)?;
    Ok(Recovered {
        config,
        env,
        us,
        mode,
        store,
        machine,
    })
}

/// Connects to the peers, and starts the Raft core. The node has no listener and no tasks yet.
async fn start_core(
    recovered: Recovered,
    service: Arc<dyn PeerService>,
    views: &Views,
    fatal: &Fatal,
) -> Result<Inner, StartError> {
    let config = recovered.config;
    let store = recovered.store;
    let log = store.log.clone();
    let applied = store.applied.clone();
    let settings = raft_config(&config)?;
    let links = Links::start(&recovered.us, &config.peers, recovered.env.net.clone());
    for (node, address) in &config.leaders() {
        links.set_peer_address(*node, address);
    }
    let lost_data = Arc::new(LostDataGuard::new(&config, log.clone(), links.clone()));
    let leader_contact = Arc::new(LeaderContact::new(watch::Sender::default()));
    let election = Arc::new(Observer::new(
        config.clone(),
        links.clone(),
        log.clone(),
        lost_data.clone(),
        leader_contact.clone(),
        views.core.subscribe(),
    ));
    let catch_up = Arc::new(CatchUp::new(log.clone(), config.catch_up_rate));
    let voted = log.clone();
    let (observer, supporter) = (election.clone(), election.clone());
    let network = Network {
        catch_up: catch_up.clone(),
        is_master_slave: store.is_master_slave,
        timeout: config.timers.election_max,
        links: links.clone(),
        may_campaign: Arc::new(move |request| Ok(observer.check_vote(request)?)),
        has_yielded: Arc::new(move |since| supporter.has_yielded(since)),
        saved_term: Arc::new(move || voted.vote().map_or(0, |vote| vote.term)),
    };
    let raft = RaftNode::new(config.node, settings, network, store, recovered.machine);
    let raft = raft.await.map_err(core_error)?;
    // No leader could contact this node during its replay.
    leader_contact.reset_silence();
    let disk_space = Arc::new(DiskSpace::new(log.clone(), config.clone(), links.clone()));
    let connectivity = Arc::new(Connectivity {
        config: config.clone(),
        raft: raft.clone(),
        links: links.clone(),
        view: views.core.subscribe(),
        leader_contact,
        findings: Default::default(),
    });
    Ok(Inner {
        metrics: raft.metrics(),
        install: Arc::new(Install::new(log.clone(), !config.campaigns())),
        monitor: Monitor::new(log.clone(), links.clone(), views.core.subscribe()),
        transfers: Transfers::new(connectivity.clone(), disk_space.clone()),
        config,
        us: recovered.us,
        env: recovered.env,
        raft,
        log,
        links,
        catch_up,
        lost_data,
        election,
        replica: None,
        connectivity,
        is_outvoted: Default::default(),
        fencing: Default::default(),
        beginning_epoch: Default::default(),
        last_id: AtomicU64::new(0),
        changing_voters: Default::default(),
        service,
        applied,
        view: views.core.subscribe(),
        public_view: views.public.subscribe(),
        disk_space,
        last_open: LastOpen::new(),
        own_disk: OwnDisk::default(),
        budget: Budget::new(),
        stopping: fatal.stopping.clone(),
        tasks: fatal.new_tasks(),
    })
}

fn spawn_repair(node: &Inner) {
    let Inner { tasks, log, .. } = node;
    let config = node.config.clone();
    let links = node.links.clone();
    let repair = repair::while_running(config, log.clone(), links, node.env.clone());
    tasks.spawn("repair", repair);
    tasks.spawn("scrub of file names", scrub::names(log.clone()));
    tasks.spawn("scrub of small files", scrub::small_files(log.clone()));
    tasks.spawn("scrub of segments", scrub::segments(log.clone()));
}

async fn spawn_master_slave(node: &Inner, claim: Option<MasterClaim>) -> Arc<Replica> {
    let tasks = &node.tasks;
    let env = node.env.clone();
    let us = node.us.clone();
    let raft = node.raft.clone();
    let log = node.log.clone();
    let links = node.links.clone();
    let disk_space = node.disk_space.clone();
    let clock = env.clock.clone();
    let replica = Replica::open(us, raft, log, links, disk_space, clock, claim.is_some()).await;
    let supervisor = Supervisor::new(replica.clone(), env, node.config.epoch_payload, claim);
    tasks.spawn_finite("master/slave supervisor", supervisor.run());
    let record = replica.clone().record_lost_master(node.stopping.clone());
    tasks.spawn("record of a lost master", record);
    let commit = masterless::commit_without_master(replica.clone());
    tasks.spawn_finite("commit without a master", commit);
    replica
}

fn spawn_replication(node: &Inner, listener: Box<dyn PeerListener>, views: Views) {
    let Inner { tasks, config, .. } = node;
    let Inner { log, links, .. } = node;
    let retire = generation::retire_founder(log.clone(), links.clone());
    tasks.spawn_finite("founder marker", retire);
    let history = node.us.history.clone();
    let is_outvoted = node.is_outvoted.clone();
    let save = forks::save_summaries(config.clone(), node.env.clone(), history.clone());
    tasks.spawn("history summaries", save);
    let rejoin = forks::rejoin_if_outvoted(config.clone(), log.clone(), history, is_outvoted);
    tasks.spawn_finite("rejoin after a fork", rejoin);
    let commit = node.connectivity.leader_contact.leader_commit.subscribe();
    let inbound = Arc::new(RaftInbound {
        install: node.install.clone(),
        raft: node.raft.clone(),
        service: node.service.clone(),
        leader_contact: node.connectivity.leader_contact.clone(),
        connectivity: node.connectivity.clone(),
        monitor: node.monitor.clone(),
        view: node.view.clone(),
        applied: node.applied.clone(),
        lost_data: node.lost_data.clone(),
        election: node.election.clone(),
        disk_space: node.disk_space.clone(),
        log: log.clone(),
        replica: node.replica.clone(),
        is_expanding: config.expands_to_voters(),
        incarnation: node.us.incarnation,
    });
    let serve = peer::serve(listener, node.us.clone(), links.clone(), inbound);
    tasks.spawn("peer listener", serve);
    let follow = view::follow(node.raft.clone(), node.applied.clone(), commit, views);
    tasks.spawn_finite("view", follow);
    let offer = install::offer(node.catch_up.clone(), links.clone(), node.view.clone());
    tasks.spawn("snapshot offers", offer);
    let disk = node.disk_space.clone();
    let has_spare_space = move || disk.has_spare_space();
    let purge = purge::run(node.raft.clone(), node.catch_up.clone(), has_spare_space);
    tasks.spawn("purge", purge);
}

fn spawn_membership(node: &Inner, mode: Mode, changes: watch::Receiver<()>) {
    let Inner { tasks, config, .. } = node;
    let raft = &node.raft;
    let guard = &node.lost_data;
    // In master/slave mode, the supervisor removes the resync marker.
    if let Mode::Elections = mode {
        let guard = guard.clone();
        tasks.spawn_finite("resync", async move { guard.run().await });
    }
    // A bootstrap starts an election, so a witness leaves it to the data nodes.
    if !config.is_learner() && !config.is_witness && !matches!(mode, Mode::MasterSlave(Some(_))) {
        let commit = node.connectivity.leader_contact.leader_commit.subscribe();
        let task = bootstrap::bootstrap_group(raft.clone(), config.clone(), guard.clone(), commit);
        tasks.spawn_finite("bootstrap", task);
    }
    // A sole voter elects itself immediately, and has no configured peers to compare with.
    if !config.is_learner() && config.peers.len() > 1 {
        let compare = bootstrap::compare_config(node.links.clone(), config.clone());
        tasks.spawn_finite("comparison of configurations", compare);
        let connect = bootstrap::connect_learners(raft.clone(), node.links.clone(), changes);
        tasks.spawn_finite("links to learners", connect);
        tasks.spawn(
            "campaigns",
            campaigns::run(raft.clone(), node.election.clone()),
        );
        if !config.is_witness {
            spawn_data_voter(node);
        }
    }
}

fn spawn_data_voter(node: &Inner) {
    let Inner { tasks, raft, .. } = node;
    let transfer = node.transfers.clone().avoid_full_disk();
    tasks.spawn("transfer from a full disk", transfer);
    tasks.spawn("resignation of a slow leader", node.slow_leader().run());
    let links = node.links.clone();
    let view = node.view.clone();
    let record = roles::record(raft.clone(), links, view, node.changing_voters.clone());
    tasks.spawn("roles of the members", record);
}

fn spawn_witness(node: &Inner, boundaries: Boundaries) {
    let Inner { tasks, log, .. } = node;
    let config = node.config.clone();
    let raft = node.raft.clone();
    let links = node.links.clone();
    let release = tail::release(config, raft, log.clone(), links, boundaries);
    tasks.spawn("release of the tail", release);
    let leadership = WitnessLeadership {
        connectivity: node.connectivity.clone(),
        transfers: node.transfers.clone(),
        observer: node.election.clone(),
    };
    tasks.spawn_finite("leadership of the witness", leadership.run());
}

fn spawn_monitors(node: &Inner, fatal: Fatal) {
    let Inner { tasks, env, .. } = node;
    tasks.spawn("disk space", node.disk_space.clone().watch(env.clone()));
    tasks.spawn("speed of the replicas", node.monitor.clone().run());
    let pauses = node.monitor.pauses.clone();
    tasks.spawn(
        "pause detection",
        async move { match pauses.watch().await {} },
    );
    let connectivity = node.connectivity.clone();
    let election = node.election.clone();
    tasks.spawn("statuses of the peers", async move {
        let report = |peer, status| election.record_status(peer, status);
        connectivity.poll(|| election.poll_interval(), report).await;
    });
    let dying = watchdog::wait(node.raft.clone(), node.view.clone(), node.log.fatal());
    let config = node.config.clone();
    let name = node.us.group.clone();
    let results = node.fencing.clone();
    let calls = fencing::run(config.dir.clone(), env.clone(), node.us.clone(), results);
    let superseded = generation::follow(
        config,
        env.clone(),
        name,
        node.log.clone(),
        node.lost_data.clone(),
    );
    tasks.spawn_finite("watchdog", async move {
        fatal.report(tokio::select! {
            biased;
            reason = dying => reason,
            reason = superseded => reason,
            never = calls => match never {},
        });
    });
}

async fn listen_as_member(node: &Inner) -> Result<Box<dyn PeerListener>, StartError> {
    // During a resync the log passes through old memberships, so skip the check.
    if !node.log.needs_resync() {
        bootstrap::check_members(&node.raft, &node.config).await?;
    }
    before_start::listen(&node.config, &node.env).await
}

fn core_error(error: impl ToString) -> StartError {
    StartError::Core(error.to_string())
}

fn check(config: &RaftConfig) -> Result<(), StartError> {
    let wrong = |text: String| Err(StartError::Config(text));
    if config.group.is_empty() || config.group.len() > 255 {
        return wrong("dLegerGroup must be 1 to 255 bytes long".into());
    }
    if !config.peers.contains_key(&config.node) {
        return wrong(format!(
            "dLegerSelfId names node {}, which is not among dLegerPeers",
            NodeName(config.node)
        ));
    }
    if config.is_witness && (!config.campaigns() || config.peers.len() <= DATA_VOTERS_MIN) {
        return wrong("a witness must be a voter in a group with two data nodes".into());
    }
    let warning = sabotage::warning().map_err(|error| StartError::Config(error.to_string()))?;
    if let Some(warning) = warning {
        tracing::warn!("{warning}");
    }
    Ok(())
}

/// Returns openraft's configuration. Each deviation from the defaults is explained below.
fn raft_config(config: &RaftConfig) -> Result<Arc<Config>, StartError> {
    let ms = |duration: Duration| duration.as_millis() as u64;
    let timers = config.timers;
    let settings = Config {
        cluster_name: config.group.clone(),
        heartbeat_interval: ms(timers.heartbeat),
        election_timeout_min: ms(timers.election_min),
        // This is also the lease duration.
        election_timeout_max: ms(timers.election_max),
        // Without pre-vote, a node that returns from a partition deposes a healthy leader (Raft
        // thesis section 9.6).
        enable_pre_vote: Some(!sabotage::on(Sabotage::NoPreVote)),
        // A restarted leader would otherwise campaign without a pre-vote, and depose its successor.
        enable_leader_restore: Some(false),
        // `election::campaigns` enables the timer of other voters. A master is elected only by its
        // supervisor.
        enable_elect: !config.is_master_slave() && config.is_sole_voter(),
        // A leader that receives no responses pauses its heartbeats, so that the others can elect a
        // new leader. The pause outlasts a follower's lease, its election timeout and a pre-vote.
        quorum_loss_probe_interval: Some(ms(2 * timers.election_max + timers.election_min)),
        // Replicate again to a node that lost entries, through a wiped directory or a power loss
        // under `ASYNC_FLUSH`. Otherwise the leader would wait for it forever.
        allow_log_reversion: Some(true),
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        // The log store also limits each request to about 1 MiB.
        max_payload_entries: 300,
        api_channel_size: Some(1024),
        install_snapshot_timeout: 10_000,
        ..Config::default()
    };
    let settings = settings
        .validate()
        .map_err(|error| StartError::Config(error.to_string()))?;
    Ok(Arc::new(settings))
}

/// Checks for a lost vote. If the group has enough other voters, the node starts under the resync
/// restrictions. Otherwise startup fails.
async fn check_vote(config: &RaftConfig, log: &Log) -> Result<(), StartError> {
    let voted = log.vote().map(|vote| vote.term);
    let logged = log.appended().map(|last| last.term);
    let Some(what) = lost_vote(voted, logged) else {
        return Ok(());
    };
    let path = config.dir.join("vote");
    if !config.tolerates_lost_vote() {
        return Err(OpenError::Vote { path, what }.into());
    }
    tracing::warn!("{what}: this node's voting is restricted until every other node has responded");
    // The saved vote must be at least as new as every entry. A vote for this node itself cannot
    // help another candidate.
    let vote = Vote {
        term: logged.unwrap_or_default(),
        voted_for: config.node,
        committed: false,
    };
    let io = |source| OpenError::io(&path, source);
    log.mark_needs_resync().await.map_err(io)?;
    Ok(log.save_vote(vote).await.map_err(io)?)
}

/// Removes the resync marker of a new sole voter, which has no peers to consult.
async fn accept_new_sole_voter(config: &RaftConfig, log: &Log) -> Result<(), StartError> {
    // A log that has both entries and the resync marker was truncated or is being resynced, so it
    // is not new.
    if config.is_sole_voter() && !config.requests_promotion() && log.appended().is_none() {
        let marked = log.mark_resynced().await;
        marked.map_err(|source| OpenError::io(&config.dir, source))?;
    }
    Ok(())
}

/// Opens the log, first repairing any damage that prevents it from opening.
async fn open_repaired(
    config: &RaftConfig,
    env: &Env,
    starting: &Starting,
) -> Result<Log, StartError> {
    let mut before = String::new();
    loop {
        let error = match open_log(config, env).await {
            Err(StartError::Log(error)) if config.repairs && error.to_string() != before => error,
            opened => return opened,
        };
        before = error.to_string();
        match &error {
            OpenError::Damaged { path, .. }
            | OpenError::Missing { path, .. }
            | OpenError::Io { path, .. } => {
                let repaired = starting.repair_unopened(path).await;
                if !repaired.map_err(|source| OpenError::io(path, source))? {
                    return Err(error.into());
                }
            }
            OpenError::Vote { path, what } if config.tolerates_lost_vote() => {
                tracing::warn!("{}: {what}: creating a new vote file", path.display());
                starting.directory.replace_vote()?;
            }
            _ => return Err(error.into()),
        }
    }
}

async fn open_log(config: &RaftConfig, env: &Env) -> Result<Log, StartError> {
    let options = Options {
        dir: config.dir.clone(),
        group: config.group.clone(),
        node: config.node,
        is_witness: config.is_witness,
        level_max: config.level_max,
        segment_bytes: config.segment_bytes,
        trim_position: config.trim_position,
        cache_bytes: config.cache_bytes,
        direct_io: config.direct_io,
        reserve: config.disk_reserve / 2,
        flush: config.flush,
    };
    let owned = env.clone();
    Ok(blocking(env, move || Log::open(options, &owned)).await??)
}

/// Runs `work` on tokio's blocking pool, or inline in the simulation.
async fn blocking<T: Send + 'static>(
    env: &Env,
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, StartError> {
    match env.writer {
        WriterMode::Task => Ok(work()),
        WriterMode::Thread => tokio::task::spawn_blocking(work).await.map_err(core_error),
    }
}

/// Returns the identity with which the node `config` connects to its peers.
pub(crate) fn identity(config: &RaftConfig) -> Identity {
    Identity {
        group: config.group.as_str().into(),
        history: Default::default(),
        node: config.node,
        address: config.peers.get(&config.node).cloned().unwrap_or_default(),
        // The incarnation id only needs to differ from that of the previous process.
        incarnation: random::thread_rng().next_u64(),
        lease: config.timers.election_max,
        accepts_unknown_nodes: config.is_learner() || config.peers.len() == 1,
        whitelist: config.peer_whitelist.clone(),
    }
}

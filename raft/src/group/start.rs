//! Startup of a node: opens and repairs the log, and starts the Raft core and the background tasks.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use openraft::{Config, SnapshotPolicy};
use parking_lot::Mutex;
use rand::Rng;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::config::{RaftConfig, StartError, StartRole};
use super::gate::admission::LastOpen;
use super::gate::disk_space::DiskSpace;
use super::gate::proposal::Budget;
use super::inbound::RaftInbound;
use super::inner::Inner;
use super::leadership::connectivity::Connectivity;
use super::leadership::contact::LeaderContact;
use super::leadership::transfer::Transfers;
use super::maintenance::install::{self, Install};
use super::maintenance::remedy::with_remedy;
use super::maintenance::repair::{self, Starting};
use super::maintenance::watchdog::{self, OnFatal};
use super::maintenance::{purge, scrub};
use super::membership::lost_data::LostDataGuard;
use super::membership::{bootstrap, forks, generation};
use super::promotion::replica::Replica;
use super::promotion::supervisor::Supervisor;
use super::promotion::{self, expand, masterless};
use super::view;
use crate::env::{Env, PeerListener, WriterMode, random};
use crate::log::lost_vote;
use crate::log::{Log, LogReader, OpenError, Options, Vote};
use crate::peer::{self, CatchUp, ConfigChecksum, Identity, Links, Network};
use crate::sabotage::{self, Sabotage};
use crate::storage::{LogStore, Machine, RaftNode};
use crate::types::{NodeName, PeerService, StateMachine};

/// Builds the state machine from the recovered log.
type MakeMachine = Box<dyn FnOnce(LogReader) -> Result<Box<dyn StateMachine>, String> + Send>;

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

async fn run(
    mut config: RaftConfig,
    env: Env,
    make: MakeMachine,
    service: Arc<dyn PeerService>,
    on_fatal: OnFatal,
) -> Result<Inner, StartError> {
    check(&config)?;
    if let Some(warning) = sabotage::warning().map_err(StartError::Config)? {
        tracing::warn!("{warning}");
    }
    generation::load(&mut config, &*env.files)?;
    let us = identity(&config);
    let history = us.history.clone();
    history.update(|own| *own = crate::history::file::read(&*env.files, &config.dir));
    let starting = Starting::new(&config, &us, &env);
    let log = open_repaired(&config, &env, &starting).await?;
    let mut repairing = JoinSet::new();
    if config.repairs {
        repairing.spawn(starting.clone().repair_open(log.clone()));
    }
    promotion::apply_pending_truncation(&log)
        .await
        .map_err(|source| OpenError::io(&config.dir, source))?;
    starting.begin_at_snapshot(&log).await?;
    check_vote(&config, &log).await?;
    accept_new_sole_voter(&config, &log).await?;
    let tag = ConfigChecksum::of(&config.peers, &config.must_match);
    if config.expands_to_voters() {
        expand::expand_to_voters(&config, &log, &us, &env).await?;
    }
    // A master with a new directory bootstraps the group instead of running a takeover.
    let is_new = log.appended().is_none() && !config.requests_promotion();
    let claim = match config.role {
        StartRole::Master(claim) if !is_new => Some(claim),
        _ => None,
    };
    if config.is_master_slave() {
        let committed = masterless::commit_stored(&log).await;
        committed.map_err(|source| OpenError::io(&config.dir, source))?;
    }
    let raft_config = raft_config(&config)?;
    let machine = make_machine(make, log.reader(), &env).await?;
    let core = |error: &dyn std::fmt::Display| StartError::Core(error.to_string());
    let machine = Machine::new(log.clone(), machine).map_err(|error| core(&error))?;
    let applied = machine.applied();
    let store = LogStore {
        node: config.node,
        log: log.clone(),
        applied: applied.clone(),
        has_sole_voter: config.peers.len() == 1,
        is_master_slave: config.is_master_slave(),
        history: history.clone(),
        clock: env.clock.clone(),
    };
    let loaded = store.load_history(machine.mark.as_ref()).await;
    loaded.map_err(|error| core(&error))?;
    let links = Links::start(&us, &config.peers, env.net.clone());
    for (node, address) in &config.leaders() {
        links.set_peer_address(*node, address);
    }
    let campaigns = config.campaigns();
    let voter_config = campaigns.then_some(tag);
    let lost_data = LostDataGuard::new(&config, log.clone(), links.clone(), voter_config);
    let lost_data = Arc::new(lost_data);
    let voted = log.clone();

    let catch_up = Arc::new(CatchUp::new(log.clone(), config.catch_up_rate));
    let network = Network {
        catch_up: catch_up.clone(),
        is_master_slave: config.is_master_slave(),
        links: links.clone(),
        saved_term: Arc::new(move || voted.vote().map_or(0, |vote| vote.term)),
    };

    let raft = RaftNode::new(config.node, raft_config, network, store, machine)
        .await
        .map_err(|error| core(&error))?;
    // Stop startup repair, which may hold the peer port.
    repairing.shutdown().await;
    let mut tasks = JoinSet::new();
    if config.repairs {
        tasks.spawn(repair::while_running(
            config.clone(),
            log.clone(),
            links.clone(),
            env.clone(),
        ));
        tasks.spawn(scrub::names(log.clone()));
        tasks.spawn(scrub::small_files(log.clone()));
        tasks.spawn(scrub::segments(log.clone()));
    }
    let listener = match listen_as_member(&raft, &config, &log, &env).await {
        Ok(listener) => listener,
        Err(error) => {
            // Report the original error, not the result of the shutdown.
            let _ = raft.shutdown().await;
            return Err(error);
        }
    };
    bootstrap::connect_members(&raft, &links).await;

    let (leader_commit, leader_commit_rx) = watch::channel(None);
    let (view, view_of) = watch::channel(view::unknown(config.node));
    let disk_space = Arc::new(DiskSpace::new(log.clone(), config.clone(), links.clone()));
    disk_space.update(&env);
    let stopping = Arc::new(AtomicBool::new(false));
    let leader_contact = Arc::new(LeaderContact::new(leader_commit));
    let connectivity = Arc::new(Connectivity {
        config: config.clone(),
        raft: raft.clone(),
        links: links.clone(),
        view: view_of.clone(),
        leader_contact: leader_contact.clone(),
    });
    let transfers = Transfers::new(connectivity.clone(), disk_space.clone());
    let mut replica = None;
    if config.is_master_slave() {
        let (us, raft, log, links) = (us.clone(), raft.clone(), log.clone(), links.clone());
        let opened = Replica::open(
            us,
            raft,
            log,
            links,
            disk_space.clone(),
            env.clock.clone(),
            claim.is_some(),
        )
        .await;
        let supervisor = Supervisor::new(opened.clone(), env.clone(), config.epoch_payload, claim);
        tasks.spawn(supervisor.run());
        tasks.spawn(opened.clone().record_lost_master(stopping.clone()));
        tasks.spawn(masterless::commit_without_master(opened.clone()));
        replica = Some(opened);
    }
    let install = Arc::new(Install::new(log.clone(), !campaigns));
    let inbound = Arc::new(RaftInbound {
        install: install.clone(),
        raft: raft.clone(),
        service: service.clone(),
        leader_contact,
        connectivity: connectivity.clone(),
        view: view_of.clone(),
        lost_data: lost_data.clone(),
        disk_space: disk_space.clone(),
        log: log.clone(),
        replica: replica.clone(),
        is_expanding: config.expands_to_voters(),
        campaigns,
        incarnation: us.incarnation,
        config: tag,
        lease: config.timers.election_max,
    });
    let incarnation = us.incarnation;
    let superseded = generation::follow(
        config.clone(),
        us.group.clone(),
        log.clone(),
        lost_data.clone(),
    );
    tasks.spawn(generation::retire_founder(
        config.clone(),
        log.clone(),
        links.clone(),
    ));
    let is_outvoted = watch::Sender::default();
    tasks.spawn(forks::save_summaries(
        config.clone(),
        env.clone(),
        history.clone(),
    ));
    tasks.spawn(forks::rejoin_if_outvoted(
        config.clone(),
        log.clone(),
        history,
        is_outvoted.clone(),
    ));
    tasks.spawn(peer::serve(listener, us, links.clone(), inbound));
    tasks.spawn(view::follow(
        raft.clone(),
        applied.clone(),
        leader_commit_rx.clone(),
        view,
    ));
    tasks.spawn(install::offer(
        catch_up.clone(),
        links.clone(),
        view_of.clone(),
    ));
    tasks.spawn(purge::run(raft.clone(), catch_up));
    // In master/slave mode, the supervisor removes the resync marker.
    if !config.is_master_slave() {
        let asking = lost_data.clone();
        tasks.spawn(async move { asking.run().await });
    }
    if !config.is_learner() && claim.is_none() {
        tasks.spawn(bootstrap::bootstrap_group(
            raft.clone(),
            config.clone(),
            lost_data.clone(),
            leader_commit_rx,
        ));
    }
    // A sole voter elects itself immediately, and has no configured peers to compare with.
    if !config.is_learner() && config.peers.len() > 1 {
        tasks.spawn(bootstrap::compare_config(links.clone(), config.clone()));
        tasks.spawn(campaign(
            raft.clone(),
            lost_data,
            config.timers.election_max,
        ));
        tasks.spawn(bootstrap::connect_learners(raft.clone(), links.clone()));
        tasks.spawn(transfers.clone().avoid_full_disk());
    }
    tasks.spawn(disk_space.clone().watch(env.clone()));
    tasks.spawn(connectivity.clone().poll());
    let dying = watchdog::wait(raft.clone(), log.fatal());
    tasks.spawn(end_with(dying, superseded, stopping.clone(), on_fatal));
    Ok(Inner {
        metrics: raft.metrics(),
        config,
        incarnation,
        env,
        raft,
        log,
        install,
        links,
        replica,
        connectivity,
        transfers,
        is_outvoted,
        beginning_epoch: Default::default(),
        last_id: AtomicU64::new(0),
        changing_voters: Default::default(),
        service,
        applied,
        view: view_of,
        disk_space,
        last_open: LastOpen::new(),
        budget: Budget::new(),
        stopping,
        tasks: Mutex::new(tasks),
    })
}

async fn listen_as_member(
    raft: &RaftNode,
    config: &RaftConfig,
    log: &Log,
    env: &Env,
) -> Result<Box<dyn PeerListener>, StartError> {
    // During a resync the log passes through old memberships, so skip the check.
    if !log.needs_resync() {
        bootstrap::check_members(raft, config).await?;
    }
    let listener = env.net.listen(&config.listen).await;
    listener.map_err(|source| StartError::Listen {
        address: config.listen.clone(),
        source,
    })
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
    Ok(())
}

/// Enables elections once any lease granted by the previous process has expired and this node needs
/// no resync.
async fn campaign(raft: RaftNode, lost_data: Arc<LostDataGuard>, lease: Duration) {
    tokio::time::sleep(lease).await;
    lost_data.wait_until_may_vote().await;
    raft.runtime_config().elect(true);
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
        // A restarted leader that lost its log tail would reuse log ids, and the logs would diverge
        // undetected.
        enable_leader_restore: Some(sabotage::on(Sabotage::LeaderRestored)),
        // A restarted node must not campaign while a lease that it granted may be valid; see
        // `campaign`. A master is elected only by its supervisor.
        enable_elect: !config.is_master_slave()
            && (config.is_sole_voter() || sabotage::on(Sabotage::NoRestartLease)),
        // A leader that receives no responses pauses its heartbeats, so that the others can elect a
        // new leader.
        quorum_loss_probe_interval: Some(2 * ms(timers.election_max)),
        // Replicate again to a node that lost entries, through a wiped directory or a power loss
        // under `ASYNC_FLUSH`. Otherwise the leader would wait for it forever.
        allow_log_reversion: Some(true),
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        // The log store also limits each request to about 1 MiB.
        max_payload_entries: 300,
        api_channel_size: Some(1024),
        // Short steps, so that replication resumes soon after a node returns.
        backoff: "50ms 100ms 150ms ...500ms".into(),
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
        segment_bytes: config.segment_bytes,
        cache_bytes: config.cache_bytes,
        direct_io: config.direct_io,
        reserve: config.disk_reserve / 2,
        flush: config.flush,
    };
    if env.writer == WriterMode::Task {
        return Ok(Log::open(options, env)?);
    }
    let env = env.clone();
    let opened = tokio::task::spawn_blocking(move || Log::open(options, &env)).await;
    Ok(opened.map_err(|error| StartError::Core(error.to_string()))??)
}

async fn make_machine(
    make: MakeMachine,
    log: LogReader,
    env: &Env,
) -> Result<Box<dyn StateMachine>, StartError> {
    if env.writer == WriterMode::Task {
        return make(log).map_err(StartError::State);
    }
    let made = tokio::task::spawn_blocking(move || make(log)).await;
    made.map_err(|error| StartError::Core(error.to_string()))?
        .map_err(StartError::State)
}

/// Returns the identity with which the node `config` connects to its peers.
fn identity(config: &RaftConfig) -> Identity {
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

async fn end_with(
    dying: impl Future<Output = String>,
    superseded: impl Future<Output = String>,
    stopping: Arc<AtomicBool>,
    on_fatal: OnFatal,
) {
    let reason = tokio::select! {
        biased;
        reason = dying => reason,
        reason = superseded => reason,
    };
    // During a shutdown the core is expected to stop.
    if !stopping.load(Ordering::Acquire) {
        on_fatal(reason);
    }
}

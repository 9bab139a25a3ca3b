//! Assembles the [`Routing`] of a node, and starts its background tasks.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorumlog_config::Config;
use quorumlog_limits::Limits;
use quorumlog_raft::Group;
use quorumlog_raft::thresholds::MISSING_AFTER;
use quorumlog_runtime::tasks::Tasks;
use quorumlog_store::Store;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::freshness::{announce_readiness, watch_freshness};
use crate::routing::acks::Acks;
use crate::routing::backlog::Backlog;
use crate::routing::clock::GroupClock;
use crate::routing::consistency::barrier::Barrier;
use crate::routing::diagnosis::diagnose;
use crate::routing::endpoint::authorizer::Authorizer;
use crate::routing::forwarding::Forwarding;
use crate::routing::names::NodeNames;
use crate::routing::proposer::Proposer;
use crate::routing::stats::downtime::Downtime;
use crate::routing::stats::stages::WriteStages;
use crate::routing::stream::{Delays, Stream};
use crate::routing::{LocalReads, Routing, stats};

impl Routing {
    /// Creates the handle and adds its background tasks to `tasks`.
    pub(crate) fn new(config: &Config, group: Group, store: Store, tasks: &Tasks) -> Routing {
        let clock = Arc::new(GroupClock::new(group.env().clock.clone(), store.clone()));
        let time = clock.clone();
        let names = NodeNames {
            master_slave: config.is_master_slave(),
            group: group.clone(),
            store: store.clone(),
        };
        let acks = Arc::new(Acks::new(group.clone(), config.acks, names.clone()));
        tasks.spawn_finite("in-sync set", acks.clone().watch());
        let policy = config.acks.is_enabled.then(|| acks.clone());
        let now_ms = Box::new(move || time.log_time_ms());
        let limits = Arc::new(Limits::new(&config.limits.values()));
        let stages = Arc::new(WriteStages::new(group.reader().timeline().clone()));
        let backlog = Arc::new(Backlog::new(config.disk_reserve));
        let (observed, held) = (group.clone(), backlog.clone());
        let stream = Stream::new(
            group.incarnation(),
            group.pauses().clone(),
            move |failure, arrived| held.explain(diagnose(&observed, failure, arrived)),
        );
        let routing = Routing {
            proposer: Proposer::new(group.clone(), now_ms, policy, stages.clone(), tasks),
            stages,
            acks,
            backlog,
            stats: Arc::default(),
            downtime: Arc::new(Downtime::new(group.env().clock.clone())),
            names,
            clock,
            stream: Arc::new(stream),
            write_hold: config.write_hold,
            forwarding: Arc::new(Forwarding::new(group.clone(), limits.clone())),
            limits,
            authorizer: Arc::new(Authorizer::new(
                config.security.auth.clone(),
                &config.cluster,
                store.users(),
            )),
            reads: Arc::new(LocalReads {
                slave_read: config.slave_read,
                started: Instant::now(),
                master_timeout: config
                    .is_master_slave()
                    .then(|| MISSING_AFTER.max(2 * config.election_max)),
                registers: !config.name_servers.is_empty(),
                lagged: Mutex::default(),
                barrier: Barrier::default(),
                outdated: watch::Sender::new(None),
                lagging: watch::Sender::new(false),
            }),
            store,
            tasks: tasks.handle(),
            stops: watch::Sender::new(false),
            group,
        };
        tasks.spawn("freshness", watch_freshness(routing.clone()));
        tasks.spawn("announce readiness", announce_readiness(routing.clone()));
        tasks.spawn("delays of writes", follow_delays(routing.clone()));
        let stats = routing.stats.clone();
        let view = routing.group.view();
        tasks.spawn_finite("leader changes", stats::count_leader_changes(stats, view));
        routing
    }
}

/// Passes the findings of the Raft group to the write stream. Never returns.
async fn follow_delays(routing: Routing) {
    loop {
        sleep(Duration::from_millis(500)).await;
        routing.stream.set_delays(Delays {
            has_slow_disks: routing.group.has_slow_disks(),
            round_trip: routing.group.connectivity().majority_round_trip(),
        });
    }
}

//! Building one node: log, store, group, broker, in the order in which each needs the other.

use std::sync::Arc;
use std::time::Duration;

use quorumlog_raft::env::Env;
use quorumlog_raft::group::{FlushMode, Timers};
use quorumlog_raft::{Group, LogReader, RaftConfig};

use super::{CliError, slave};
use quorumlog::broker::context::long_poll::LongPolls;
use quorumlog::broker::context::node::Node;
use quorumlog::cluster::router::Router;
use quorumlog::cluster::router::peer_slot::PeerSlot;
use quorumlog::config::{BrokerRole, Config};
use quorumlog::store::{Machine, Store, StoreOptions};

/// What an operator says about one start, against the loss of messages that the node fears.
#[derive(clap::Args, Debug, Default)]
pub(super) struct StartArgs {
    /// Take this node's empty directory as missing nothing: let it vote and found the group at once, although
    /// another node does not answer. Messages that only the emptied or silent nodes held are lost
    #[arg(long)]
    accept_empty: bool,
    /// Let a master lead although slaves do not answer: one of them may have taken its place, or have messages that are not
    /// here. They are lost then
    #[arg(long)]
    alone: bool,
}

/// Starts the group and the broker over it. It answers its peers from then on; its listeners are the
/// caller's.
pub(super) async fn start(
    mut config: Config,
    args: &StartArgs,
) -> Result<Arc<Router<Node>>, CliError> {
    slave::identify(&mut config, args.accept_empty).await?;
    let promote = slave::is_promoted(&config);
    let env = Env::real();
    let long_polls = Arc::new(LongPolls::default());
    let slot = PeerSlot::default();
    let options = StoreOptions {
        dir: config.dir.clone(),
        env: env.clone(),
    };
    // The state needs the opened log, the group needs the state.
    let (opened, store) = std::sync::mpsc::sync_channel(1);
    let arrivals = long_polls.clone();
    let open = move |log: LogReader| -> Result<Machine, String> {
        let (store, machine) = Store::open(options, log).map_err(|e| e.to_string())?;
        store.set_arriving_listener(arrivals);
        // The receiver lives until the group has started.
        let _ = opened.send(store);
        Ok(machine)
    };
    let service = Arc::new(slot.clone());
    let lost = slave::lost_slaves(&config);
    let group_config = RaftConfig {
        leaders: slave::leaders(&config).await,
        lost: lost.clone(),
        accept_empty: args.accept_empty,
        promote,
        grows: slave::grows(&config),
        alone_after: match (args.alone, promote) {
            // Long enough for those that are there to answer.
            (true, _) => Some(Duration::from_secs(2)),
            (false, true) => None,
            (false, false) => slave::leads_alone_after(&config),
        },
        ..group_config(&config)
    };
    let group = Group::start_over(group_config, env, open, service)
        .await
        .map_err(|e| CliError::new(e.to_string()))?;
    let store = store
        .try_recv()
        .map_err(|_| CliError::new("the group started without its state"))?;
    slave::remember_part(&config)?;
    if group.is_learner() && config.role == Some(BrokerRole::Master) {
        tracing::warn!(
            "another broker is the master of {} now: this one follows it as a slave, whatever brokerRole says. Write \
             brokerRole=SLAVE and a brokerId here, and start it again: only a change from slave to master gives it the place back",
            config.broker_name
        );
        let broker_id = config.group.node;
        config.role = Some(BrokerRole::Slave { broker_id });
    }
    match config.role {
        Some(BrokerRole::Slave { .. } | BrokerRole::Learner) => {
            tokio::spawn(slave::follow(config.clone(), group.clone()));
        }
        Some(BrokerRole::Master) => {
            let lost = if args.alone {
                group.others().into_iter().collect()
            } else {
                lost
            };
            tokio::spawn(slave::watch_lost_slaves(
                config.clone(),
                group.clone(),
                lost,
            ));
        }
        None if slave::grows(&config) => {
            tokio::spawn(slave::forget_part(config.clone(), group.clone()));
        }
        None => {}
    }
    let router = quorumlog::broker::start(config, group, store, long_polls);
    slot.set(&router);
    Ok(router)
}

fn group_config(config: &Config) -> RaftConfig {
    let (group, listen) = (&config.group, config.peer_listen());
    RaftConfig {
        is_learner: matches!(
            config.role,
            Some(BrokerRole::Slave { .. } | BrokerRole::Learner)
        ),
        peer_whitelist: [&config.access.admins[..], &config.access.peers].concat(),
        segment_bytes: config.segment_bytes,
        flush: if config.sync_flush {
            FlushMode::Sync
        } else {
            FlushMode::Async {
                interval: config.flush_interval,
            }
        },
        timers: Timers {
            heartbeat: config.heartbeat,
            election_min: config.election_min,
            election_max: config.election_max,
        },
        disk_reserve: config.disk_reserve,
        disk_percent_max: config.retention.refused_percent,
        catch_up_rate: config.retention.catch_up_rate,
        must_match: vec![
            ("brokerName", config.broker_name.clone()),
            ("brokerClusterName", config.cluster.clone()),
            ("writeFronts", config.write_fronts.to_string()),
            ("messageDelayLevel", format!("{:?}", config.delay_levels)),
        ],
        ..RaftConfig::voter(&group.name, group.node, &group.peers, &listen, &config.dir)
    }
}

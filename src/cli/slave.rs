//! Which node a master or a slave is, and how a slave finds its master and is sent its log. A learner in controller mode finds
//! its leader in the same way.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

use quorumlog_chaos::wire::{Connection, Frame, WireError, resolve};
use quorumlog_raft::env::Env;
use quorumlog_raft::log::identity_of;
use quorumlog_raft::{Group, NodeId, NodeName};
use tokio::time::{sleep, timeout};

use super::CliError;
use quorumlog::config::{BrokerRole, Config, Copies, MembershipConfig, controller_voters};
use quorumlog::protocol::codes::request as code;
use quorumlog::store::replace_file;

const ANSWER_WITHIN: Duration = Duration::from_secs(3);
const TRY_AGAIN: Duration = Duration::from_secs(1);

/// What a master says to its slave.
struct Master {
    /// Of its log: one that was founded anew has another name.
    group: String,
    node: NodeId,
    ha_address: String,
    /// The slave's id.
    slave: NodeId,
}

/// Says in the configuration which node of which group this is. A master's group is named when it is founded, so that slaves
/// tell it from one that was emptied. A slave without data waits for its master.
/// A master without data founds a group only where the name servers know no other broker of its name, or `accept_empty`.
pub(super) async fn identify(config: &mut Config, accept_empty: bool) -> Result<(), CliError> {
    let Some(part) = config.role else {
        return check_keys_of_group(config);
    };
    let address = config.group.peers[&config.group.node].clone();
    let (group, node) = match (identity_of(&config.dir), part) {
        (Some(known), _) => (known.group, known.node),
        (None, BrokerRole::Master) => {
            let name = &config.broker_name;
            if !accept_empty {
                check_alone(config).await?;
            }
            (format!("{name}.{}", Env::real().clock.wall_ms()), 1)
        }
        (None, BrokerRole::Slave { .. } | BrokerRole::Learner) => {
            let master = find_master(config, None).await?;
            (master.group, master.slave)
        }
    };
    config.group = MembershipConfig::alone(&group, node, address);
    Ok(())
}

/// Whether a master or a slave is started as one of several voters.
pub(super) fn grows(config: &Config) -> bool {
    config.group.peers.len() > 1 && config.dir.join(PART_FILE).exists()
}

/// A master or a slave that becomes a voter keeps the name of its log, and its id.
fn check_keys_of_group(config: &Config) -> Result<(), CliError> {
    match identity_of(&config.dir).filter(|_| grows(config)) {
        Some(known) if known.group != config.group.name || known.node != config.group.node => {
            Err(CliError::new(format!(
                "{} belongs to a master or a slave. To make a group of them, write enableDLegerCommitLog=true and dLegerGroup={} into \
             all files, and dLegerSelfId={} into this one (docs/modes.md, Growing)",
                config.dir.display(),
                known.group,
                NodeName(known.node)
            )))
        }
        _ => Ok(()),
    }
}

/// Once the group serves, its directories are like those of any other.
pub(super) async fn forget_part(config: Config, group: Group) {
    let mut view = group.view();
    let is_group = view
        .wait_for(|view| view.ready && view.voters.len() > 1)
        .await
        .is_ok();
    let path = config.dir.join(PART_FILE);
    if is_group && let Err(error) = std::fs::remove_file(&path) {
        tracing::warn!("{} cannot be removed: {error}", path.display());
    }
}

/// Fails where another broker of this name is registered, which has a log: a new one would begin beside it.
async fn check_alone(config: &Config) -> Result<(), CliError> {
    let own = config.address();
    for brokers in known_brokers(config).await.into_iter().flatten() {
        let others = brokers.iter().filter(|(_, address)| **address != own);
        let others = others.map(|(id, address)| format!("{address} as {id}"));
        let others = others.collect::<Vec<_>>().join(", ");
        if !others.is_empty() {
            return Err(CliError::new(format!(
                "{} is empty, and the name server knows other brokers of {} ({others}): a new log would begin beside theirs. If one \
                 of them is the master, write brokerRole=SLAVE and a brokerId of its own into this file. If this one was the master, \
                 make a slave the master, and this one its slave. If their messages may be lost, start this one with --accept-empty",
                config.dir.display(),
                config.broker_name,
            )));
        }
    }
    Ok(())
}

/// What `brokerRole` said when this directory was last used.
const PART_FILE: &str = "brokerRole";
/// Slaves that a master waits for at no start, by `--alone`.
const LOST_FILE: &str = "lostSlaves";
/// A master that chose to be available leads after a start although a slave does not say that it has taken its place.
const LEADS_ALONE_AFTER: Duration = Duration::from_secs(30);

/// Whether the configuration has changed from slave to master since the last start. That it says master is not enough: after a
/// power cut the files of two brokers may.
pub(super) fn is_promoted(config: &Config) -> bool {
    let before = std::fs::read_to_string(config.dir.join(PART_FILE)).unwrap_or_default();
    config.role == Some(BrokerRole::Master) && before.trim() == "slave"
}

/// Called when the start has succeeded, and the promotion with it.
pub(super) fn remember_part(config: &Config) -> Result<(), CliError> {
    match config.role {
        Some(BrokerRole::Master) => write_part(&config.dir, "master"),
        Some(BrokerRole::Slave { .. }) => write_part(&config.dir, "slave"),
        Some(BrokerRole::Learner) | None => Ok(()),
    }
}

pub(super) fn write_part(dir: &Path, text: &str) -> Result<(), CliError> {
    let path = dir.join(PART_FILE);
    if std::fs::read_to_string(&path).is_ok_and(|before| before.trim() == text) {
        return Ok(());
    }
    let kept = replace_file(&*Env::real().files, &path, &[text.as_bytes(), b"\n"]);
    kept.map_err(|error| CliError::new(format!("{} cannot be written: {error}", path.display())))
}

/// `None`: for ever, since an acknowledged message may be on the slave only.
pub(super) fn leads_alone_after(config: &Config) -> Option<Duration> {
    let is_available = !config.acks.is_asked_for || matches!(config.acks.copies, Copies::AtMost(_));
    is_available.then_some(LEADS_ALONE_AFTER)
}

/// The slaves that were silent when the master was told to lead alone, and have been since.
pub(super) fn lost_slaves(config: &Config) -> BTreeSet<NodeId> {
    let text = std::fs::read_to_string(config.dir.join(LOST_FILE)).unwrap_or_default();
    text.split_whitespace()
        .filter_map(|node| node.parse().ok())
        .collect()
}

/// Keeps them until they are back.
pub(super) async fn watch_lost_slaves(config: Config, group: Group, mut lost: BTreeSet<NodeId>) {
    let path = config.dir.join(LOST_FILE);
    loop {
        let text: Vec<String> = lost.iter().map(NodeId::to_string).collect();
        let kept = replace_file(&*Env::real().files, &path, &[text.join(" ").as_bytes()]);
        if let Err(error) = kept {
            tracing::warn!("{} cannot be written: {error}", path.display());
        }
        if lost.is_empty() {
            return;
        }
        let before = lost.len();
        while lost.len() == before {
            sleep(TRY_AGAIN).await;
            let silent = group.unreachable_peers(Duration::from_nanos(1));
            lost.retain(|slave| silent.contains(slave));
        }
    }
}

/// The voters of a learner; the master of a slave, if it is found at once: the slave compares its log with it before it starts.
pub(super) async fn leaders(config: &Config) -> BTreeMap<NodeId, String> {
    match (config.role, &config.controllers) {
        (Some(BrokerRole::Learner), Some(list)) => return controller_voters(list),
        (Some(BrokerRole::Slave { .. }), _) => {}
        _ => return BTreeMap::new(),
    }
    let own = (config.group.name.clone(), config.group.node);
    match timeout(TRY_AGAIN, ask_master(config, Some(&own))).await {
        Ok(Ok(master)) => BTreeMap::from([(master.node, master.ha_address)]),
        _ => BTreeMap::new(),
    }
}

/// Keeps a slave in touch with its master, wherever that is. Runs until the process ends.
pub(super) async fn follow(config: Config, group: Group) {
    let own = (config.group.name.clone(), config.group.node);
    loop {
        let Ok(master) = find_master(&config, Some(&own)).await else {
            return;
        };
        group.set_peer_address(master.node, &master.ha_address);
        sleep(TRY_AGAIN).await;
        while !group.unreachable_peers(TRY_AGAIN).contains(&master.node) {
            sleep(TRY_AGAIN).await;
        }
    }
}

/// Asks until there is a master that takes this slave. The error: there is nobody to ask.
async fn find_master(config: &Config, own: Option<&(String, NodeId)>) -> Result<Master, CliError> {
    if config.name_servers.is_empty() {
        return Err(CliError::new(
            "a slave, or a broker that is not in controllerAddr, finds its master through a name server, and none is named: start it with -n HOST:PORT, or set namesrvAddr",
        ));
    }
    let mut said = String::new();
    loop {
        let why = match ask_master(config, own).await {
            Ok(master) => return Ok(master),
            Err(why) => why,
        };
        if why != said {
            tracing::warn!("this slave has no master yet: {why}");
            said = why;
        }
        sleep(TRY_AGAIN).await;
    }
}

async fn ask_master(config: &Config, own: Option<&(String, NodeId)>) -> Result<Master, String> {
    let master = master_address(config).await?;
    let mut request = Frame::request(code::EXCHANGE_BROKER_HA_INFO)
        .with("brokerName", &config.broker_name)
        .with("slaveHaAddress", &config.group.peers[&config.group.node]);
    if let Some(list) = &config.controllers {
        request = request.with("controllerAddr", list);
    }
    if let Some((group, node)) = own {
        request = request.with("group", group).with("slaveNode", node);
    }
    let unreachable = |error: WireError| match error {
        WireError::Code { remark, .. } => remark,
        error => format!("the master at {master}: {error}"),
    };
    let server = connect(master).await.map_err(unreachable)?;
    let reply = server.call(request).await.map_err(unreachable)?;
    let text = |name: &str| reply.ext.get(name).cloned().unwrap_or_default();
    let number = |name: &str| {
        let number = text(name).parse();
        number.map_err(|_| format!("the master at {master} sent no {name}"))
    };
    Ok(Master {
        group: text("group"),
        node: number("masterNode")?,
        ha_address: text("masterHaAddress"),
        slave: number("slaveNode")?,
    })
}

/// Of the first name server that knows it.
async fn master_address(config: &Config) -> Result<SocketAddr, String> {
    let name = &config.broker_name;
    let mut why = format!("no name server knows a master of {name} (brokerName)");
    for known in known_brokers(config).await {
        match known {
            Ok(brokers) => {
                if let Some(master) = brokers.get(&0) {
                    return resolve(master).map(|found| found[0]);
                }
            }
            Err(error) => why = error,
        }
    }
    Err(why)
}

/// By id the brokers of this name that each name server knows, or why it says nothing.
async fn known_brokers(config: &Config) -> Vec<Result<BTreeMap<i64, String>, String>> {
    let servers = match resolve(&config.name_servers.join(";")) {
        Ok(servers) => servers,
        Err(why) => return vec![Err(why)],
    };
    let mut known = Vec::new();
    for address in servers {
        let asked = async { connect(address).await?.cluster().await };
        known.push(match asked.await {
            Ok(mut cluster) => {
                let broker = cluster.broker_addr_table.remove(&config.broker_name);
                Ok(broker.map(|broker| broker.broker_addrs).unwrap_or_default())
            }
            Err(error) => Err(format!("name server {address}: {error}")),
        });
    }
    known
}

async fn connect(to: SocketAddr) -> Result<Connection, WireError> {
    Connection::open(to, ANSWER_WITHIN).await
}

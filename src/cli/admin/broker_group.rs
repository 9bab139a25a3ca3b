//! `quorumlog broker-group`: drains a broker group, shows its backlog, and removes a lost group
//! from the name servers.

pub(crate) mod cleanup;
pub(crate) mod migrate;
pub(crate) mod settings;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use quorumlog_raft::log::identity_of;
use serde_json::{Value, json};

use super::broker::{Broker, CONNECT_TIMEOUT, lag, messages};
use super::cluster::{Cluster, Common};
use super::group;
use super::output::{self, time};
use crate::CliError;
use crate::client::{self, Identity, ServerArgs, concurrently, groups_of};
use quorumlog::client::{ClientError, Connection, Connector, Request, split_addresses};
use quorumlog::config::{Config, Inspection};
use quorumlog::protocol::codes::{request as code, response};
use quorumlog::protocol::names::{TRANSACTION_GIVEN_UP_TOPIC, is_system_topic};
use quorumlog::protocol::permission::{PERM_READ, PERM_READ_WRITE, PERM_WRITE};

#[derive(clap::Subcommand, Debug)]
pub(crate) enum BrokerGroupCommand {
    /// Remove the group's writable queues from all routes (brokerPermission=4)
    Drain(Which),
    /// Restore the writable queues of a drained group (brokerPermission=6)
    Resume(Which),
    /// Show what consumers have not received yet; exit with 0 only if the group can be removed
    Backlog(Which),
    /// Remove a lost group from the name servers, so that commands stop reporting it as unknown
    Forget {
        #[command(flatten)]
        which: Which,
        /// Use namesrvAddr and the cluster secret of this node configuration
        #[arg(short, long, value_name = "FILE", conflicts_with = "namesrv")]
        config: Option<PathBuf>,
    },
}

#[derive(clap::Args, Debug)]
pub(crate) struct Which {
    /// The brokerName of the group
    name: String,
    /// Name server addresses; NAMESRV_ADDR sets the default
    #[arg(short, long, value_name = "HOST:PORT[;HOST:PORT]")]
    #[arg(default_value_t = client::default_name_servers())]
    namesrv: String,
    /// Print JSON instead of text
    #[arg(long)]
    json: bool,
}

impl Which {
    /// Selects the named group or, without `broker_name`, the whole cluster.
    fn select(&self, broker_name: Option<&String>) -> Common {
        let servers = ServerArgs {
            broker_name: broker_name.cloned(),
            ..ServerArgs::all_of(&self.namesrv)
        };
        let json = self.json;
        Common { json, servers }
    }
}

pub(crate) fn run(command: BrokerGroupCommand) -> Result<(), CliError> {
    match command {
        BrokerGroupCommand::Drain(which) => permit(&which, PERM_READ, "stop sending to it"),
        BrokerGroupCommand::Resume(which) => permit(&which, PERM_READ_WRITE, "send to it again"),
        BrokerGroupCommand::Backlog(which) => {
            // The selection rejects a misspelt name. The consumer groups come from all groups.
            which
                .select(Some(&which.name))
                .servers
                .groups(CONNECT_TIMEOUT)?;
            which
                .select(None)
                .run(|cluster| show_backlog(cluster, &which.name))
        }
        BrokerGroupCommand::Forget { which, config } => forget(&which, config.as_deref()),
    }
}

fn permit(which: &Which, permission: u32, effect: &str) -> Result<(), CliError> {
    let (name, setting) = (&which.name, format!("brokerPermission={permission}"));
    let request = Request::new(code::UPDATE_BROKER_CONFIG).with_body(setting.clone());
    which.select(Some(name)).change(|cluster| {
        cluster.apply(|broker| broker.submit(&request))?;
        cluster.print(
            &json!({"broker": name, "permission": permission}),
            &format!("{name} has {setting}: producers {effect} at their next route refresh"),
        )
    })
}

/// The contents of a broker group that would be lost with it.
struct Backlog {
    /// One object for each topic and consumer group with a lag, and for each kind of pending
    /// message.
    rows: Vec<Value>,
    /// The store time of the newest message in ms since the Unix epoch, or 0.
    last_message_ms: i64,
    is_writable: bool,
}

fn show_backlog(cluster: &Cluster, name: &str) -> Result<(), CliError> {
    let subscriptions = group::subscriptions(cluster, None)?;
    let of_named = |broker: &Broker| {
        let is_named = broker.group.name == name;
        is_named
            .then(|| backlog(broker, &subscriptions))
            .transpose()
    };
    let gone = format!("{name} has left the name servers. Check it with `quorumlog status`");
    let (_, backlog) = cluster.find(of_named, gone)?.remove(0);
    let last = time(backlog.last_message_ms);
    let text = format!(
        "{}last message: {}",
        cluster.table(
            &["what", "topic", "group", "messages"],
            &backlog.rows,
            "no backlog"
        ),
        last.as_deref().unwrap_or("none")
    );
    let json = json!({
        "broker": name, "writable": backlog.is_writable, "last_message": last,
        "backlog": backlog.rows,
    });
    cluster.print(&json, &text)?;
    if backlog.is_writable {
        Err(CliError::new(format!(
            "producers can still send to {name}. Run `quorumlog broker-group drain {name}`"
        )))
    } else if backlog.rows.is_empty() {
        Ok(())
    } else {
        Err(CliError::new(format!(
            "{name} still has a backlog. Keep the group running, and repeat this command later"
        )))
    }
}

fn backlog(broker: &Broker, subscriptions: &group::Subscriptions) -> Result<Backlog, CliError> {
    if !broker.group.has_leader {
        return Err(CliError::unknown(
            "the group has no leader or master, so its offsets may be stale. Check it with \
             `quorumlog status`",
        ));
    }
    let (mut rows, mut consumed, mut last_message_ms) = (Vec::new(), BTreeSet::new(), 0);
    for (group, topics) in subscriptions {
        let queues = broker.progress_with(group, topics)?;
        for queues in queues.chunk_by(|(a, _), (b, _)| a.topic == b.topic) {
            let (topic, count) = (&queues[0].0.topic, lag(queues));
            consumed.insert(topic.clone());
            rows.push(json!({"what": "lag", "topic": topic, "group": group, "messages": count}));
        }
    }
    let holds_user_messages =
        |name: &String| !is_system_topic(name) || name == TRANSACTION_GIVEN_UP_TOPIC;
    for topic in broker.topics()?.into_iter().filter(holds_user_messages) {
        let queues = broker.queues(&topic)?;
        let times = queues.iter().map(|(_, ends)| ends.last_update_timestamp);
        last_message_ms = times.fold(last_message_ms, i64::max);
        if !consumed.contains(&topic) {
            let count: i64 = queues.iter().map(messages).sum();
            rows.push(json!({"what": "no consumer group", "topic": topic, "messages": count}));
        }
    }
    let info = broker.execute(async |node| node.runtime_info().await)?;
    let pending = pending(&info).ok_or_else(|| {
        CliError::new("the broker does not report its pending messages. Check that it is quorumlog")
    })?;
    rows.extend(pending.map(|(what, count)| json!({"what": what, "messages": count})));
    rows.retain(|row| row["messages"] != 0);
    Ok(Backlog {
        rows,
        last_message_ms,
        is_writable: is_writable(broker)?,
    })
}

/// Counts the messages that are not in their queues yet, from a broker's runtime info.
fn pending(info: &BTreeMap<String, String>) -> Option<[(&'static str, i64); 3]> {
    let number = |text: &str| text.parse::<i64>().ok();
    let mut delayed = 0;
    for (key, value) in info {
        if key.starts_with("scheduleMessageOffset_") {
            let (delivered, end) = value.split_once(',')?;
            delayed += number(end)? - number(delivered)?;
        }
    }
    Some([
        ("delayed messages and retries", delayed),
        ("timer messages", number(info.get("timerCongestNum")?)?),
        ("open transactions", number(info.get("openTransactions")?)?),
    ])
}

fn is_writable(broker: &Broker) -> Result<bool, CliError> {
    let settings = broker.call(Request::new(code::GET_BROKER_CONFIG))?.body;
    let permission = String::from_utf8_lossy(&settings)
        .lines()
        .find_map(|line| line.strip_prefix("brokerPermission=")?.parse::<u32>().ok());
    Ok(permission.is_none_or(|bits| bits & PERM_WRITE != 0))
}

/// The state of a broker group at one name server, before the group is removed there.
#[derive(PartialEq, Eq)]
enum Listed {
    Registered,
    Lost,
    No,
}

fn forget(which: &Which, config: Option<&Path>) -> Result<(), CliError> {
    let name = &which.name;
    let (connector, servers) = match config {
        Some(file) => name_servers_of(file)?,
        None => (client::connector(CONNECT_TIMEOUT), which.namesrv.clone()),
    };
    let results = concurrently(split_addresses(&servers), |server| {
        let request = async |server: &Connection| forget_at(server, name).await;
        (server, client::call_with(&connector, server, request))
    });
    let (mut removed, mut errors, mut any_responded) = (Vec::new(), Vec::new(), false);
    for (server, result) in results {
        any_responded |= result.is_ok();
        match result {
            Ok(Listed::Lost) => removed.push(server),
            Ok(Listed::No) => {}
            Ok(Listed::Registered) => errors.push(CliError::new(format!(
                "{name} is registered with {server}. Stop all nodes of the group first"
            ))),
            Err(error) if error.code() == Some(response::NO_PERMISSION) => {
                errors.push(CliError::new(format!(
                    "{error}. Run this command on a node's machine with --config FILE"
                )));
            }
            // A stopped name server, such as that of the lost group, starts with no lost groups.
            Err(error) if error.source.is_closed_port() => {}
            Err(error) => errors.push(CliError::unknown(format!(
                "{error}. Repeat the command if this name server is still in use"
            ))),
        }
    }
    if !removed.is_empty() {
        let text = format!("removed {name} from the name servers {}", removed.join(";"));
        output::print(
            which.json,
            &json!({"broker": name, "name_servers": removed}),
            &text,
        )?;
    } else if errors.is_empty() {
        errors.push(CliError::new(if any_responded {
            format!("no name server lists {name} as lost. See `quorumlog status`")
        } else {
            format!("none of the name servers {servers} is running. Check the addresses")
        }));
    }
    CliError::join(errors).map_or(Ok(()), Err)
}

async fn forget_at(server: &Connection, name: &str) -> Result<Listed, ClientError> {
    let groups = groups_of(server.cluster_info().await?);
    let Some(group) = groups.iter().find(|group| group.name == name) else {
        return Ok(Listed::No);
    };
    if !group.addresses.is_empty() {
        return Ok(Listed::Registered);
    }
    let request = Request::new(code::UNREGISTER_BROKER)
        .with("clusterName", &group.cluster)
        .with("brokerName", name)
        .with("brokerAddr", "");
    server.call(&request).await.map(|_| Listed::Lost)
}

/// Returns a connector with the identity of the node in `file`, and the node's name servers.
fn name_servers_of(file: &Path) -> Result<(Connector, String), CliError> {
    let owner_of = |dir: &Path| identity_of(dir).map(|identity| identity.node);
    let config = Config::load(file, "", &Inspection(owner_of)).map_err(CliError::of)?;
    if config.name_servers.is_empty() {
        return Err(CliError::new(format!(
            "{} has no namesrvAddr. Pass the file of a node that registers with the name servers",
            file.display()
        )));
    }
    let net = Identity::get().net_beside(&config).map_err(CliError::of)?;
    let connector = Connector::new(net, CONNECT_TIMEOUT);
    Ok((connector, config.name_servers.join(";")))
}

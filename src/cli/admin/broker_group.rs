//! `quorumlog broker-group`: adds and drains a broker group, shows its backlog, and removes a lost
//! group from the name servers.

pub(crate) mod cleanup;
pub(crate) mod migrate;
mod procedure;
pub(crate) mod settings;

use std::path::{Path, PathBuf};

use quorumlog_client::{ClientError, Connection, Connector, admin, split_addresses};
use quorumlog_config::{Config, Inspection};
use quorumlog_migration::{self as migration, AccountsSummary, Addition};
use quorumlog_protocol::codes::response;
use quorumlog_protocol::permission::{PERM_READ, PERM_READ_WRITE};
use quorumlog_raft::log::identity_of;
use serde::Serialize;
use serde_json::json;

use self::procedure::{
    AbandonArgs, EvidenceArgs, KeyArgs, Servers, SpreadArgs, WatchArgs, perform,
};
use super::broker::CONNECT_TIMEOUT;
use crate::CliError;
use crate::args::Confirm;
use crate::client::{self, Identity, concurrently, groups_of};

#[derive(clap::Subcommand, Debug)]
pub(crate) enum BrokerGroupCommand {
    /// Extend the topics to a running group, with their users, consumer groups and start offsets
    Add(Box<AddArgs>),
    /// Remove the group's writable queues from all routes (brokerPermission=4)
    Drain(PermitArgs),
    /// Restore the writable queues of a drained group (brokerPermission=6)
    Resume(PermitArgs),
    /// Show what consumers have not received yet; exit with 0 only if the group can be removed
    Backlog {
        #[command(flatten)]
        which: Which,
        #[command(flatten)]
        evidence: EvidenceArgs,
        #[command(flatten)]
        watch: WatchArgs,
    },
    /// Keep the group's read queues in the routes while it is stopped, as for an import
    Hold(Which),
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
    #[command(flatten)]
    servers: Servers,
}

#[derive(clap::Args, Debug)]
pub(crate) struct AddArgs {
    #[command(flatten)]
    which: Which,
    /// Copy from these groups [default: all other groups of the cluster]
    #[arg(long, value_name = "NAME[,NAME]", value_delimiter = ',')]
    from: Vec<String>,
    /// Extend only these topics [default: all topics]
    #[arg(short, long, value_name = "TOPIC[,TOPIC]", value_delimiter = ',')]
    topic: Vec<String>,
    /// Read the users' passwords with the cluster secret of this node configuration
    #[arg(short, long, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    spread: SpreadArgs,
    #[command(flatten)]
    confirm: Confirm,
}

#[derive(clap::Args, Debug)]
pub(crate) struct PermitArgs {
    #[command(flatten)]
    which: Which,
    #[command(flatten)]
    keys: KeyArgs,
    #[command(flatten)]
    abandon: AbandonArgs,
}

pub(crate) fn run(command: BrokerGroupCommand) -> Result<(), CliError> {
    match command {
        BrokerGroupCommand::Add(args) => add(&args),
        BrokerGroupCommand::Drain(args) => permit(&args, PERM_READ, "stop sending to it"),
        BrokerGroupCommand::Resume(args) => permit(&args, PERM_READ_WRITE, "send to it again"),
        BrokerGroupCommand::Backlog {
            which: Which { name, servers },
            evidence,
            watch,
        } => {
            let mut context = servers.context(&[&evidence, &watch]);
            context.timing.timeout.get_or_insert_default();
            let verdict = perform(migration::watch(&context, &name))?;
            procedure::conclude(&name, &verdict, &json!({"broker": name}), servers.format)
        }
        BrokerGroupCommand::Hold(Which { name, servers }) => {
            perform(migration::hold(&servers.context(&[]), &name))?;
            servers
                .format
                .print(&json!({"broker": name}), &format!("{name} has returned."))
        }
        BrokerGroupCommand::Forget { which, config } => forget(&which, config.as_deref()),
    }
}

/// The plan and the result of `broker-group add`.
#[derive(Serialize)]
struct AddOutput<'a> {
    broker: &'a str,
    topics: usize,
    groups: usize,
    accounts: AccountsSummary<'a>,
}

fn add(args: &AddArgs) -> Result<(), CliError> {
    let Which { name, servers } = &args.which;
    let context = servers.context(&[&args.spread]);
    let mut addition = Addition {
        target: name.clone(),
        sources: args.from.clone(),
        topics: args.topic.clone(),
        accounts: args.spread.accounts(),
    };
    if let Some(file) = &args.config {
        addition.accounts.trusted = Some(
            name_servers_of(file)?
                .0
                .with_credentials(Identity::get().credentials.clone()),
        );
    }
    let preview = perform(addition.preview(&context))?;
    servers.format.step(&procedure::describe(&preview));
    preview.accounts.check().map_err(CliError::of)?;
    let json = AddOutput {
        broker: name,
        topics: preview.topics,
        groups: preview.groups,
        accounts: preview.accounts.summary(),
    };
    if !args.confirm.ask(
        servers.format.json,
        &json,
        &format!("extend the topics to {name}"),
    )? {
        return Ok(());
    }
    perform(addition.run(&context, &preview))?;
    servers.format.print(&json, &format!("{name} takes sends."))
}

fn permit(args: &PermitArgs, permission: u32, effect: &str) -> Result<(), CliError> {
    let Which { name, servers } = &args.which;
    let context = servers.context(&[&args.keys, &args.abandon]);
    match permission {
        PERM_READ => perform(migration::drain(&context, name))?,
        _ => perform(migration::resume(&context, name))?,
    }
    let setting = format!("brokerPermission={permission}");
    servers.format.print(
        &json!({"broker": name, "permission": permission}),
        &format!("{name} has {setting}: producers {effect} at their next route refresh"),
    )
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
        None => (
            client::connector(CONNECT_TIMEOUT),
            which.servers.namesrv.clone(),
        ),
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
        which
            .servers
            .format
            .print(&json!({"broker": name, "name_servers": removed}), &text)?;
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
    server
        .ask(&admin::forget_group(group))
        .await
        .map(|()| Listed::Lost)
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

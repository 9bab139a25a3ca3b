//! `quorumlog init`: writes all files of a production group into a new directory.
//!
//! The directory extends that of `quorumlog secure init`, so `quorumlog secure renew` accepts it.
//! The command contacts no host.

mod args;
mod existing;
#[cfg(test)]
pub(super) mod tests;

use std::collections::BTreeSet;
use std::path::Path;

use quorumlog_client::tls::generate_secret;
use quorumlog_config::live::{Values, as_properties};
use quorumlog_config::{KeyError, TlsMode, check_public_key};

pub(crate) use self::args::InitArgs;
use super::checks::checked_groups;
use super::description::{self, Description, GroupDescription, NodeDescription};
use super::draft;
use super::error::FolderError;
use super::files::{self, quoted};
use super::folder::{Folder, PROMETHEUS_PASSWORD, SECRET_KEYS};
use super::nodes::{Group, Node};
use crate::args::Setting;
use crate::error::CliError;
use crate::secure::{self, Content, SecureError};

const CLIENTS_WITHOUT_TLS: &str = "the group will reject clients without TLS: the remoting clients \
    for Go (v2.1.2), C++ and Node. If you use one, delete the new directory before you deploy, and \
    repeat this command with --set tls.server.mode=permissive";

const ADMIN_MACHINES: &str = "drills and admin tools will work only on the machines in \
    adminWhitelist, by default the hosts. To use them on this machine too, delete the new \
    directory before you deploy, and repeat this command with --set adminWhitelist=LIST";

/// The output of a successful run.
#[derive(Debug)]
pub(super) struct Created {
    warnings: BTreeSet<String>,
    next_commands: Vec<String>,
}

pub(crate) fn run(args: &InitArgs) -> Result<(), CliError> {
    let dir = args.dir.display();
    let created =
        create(args).map_err(|error| CliError::new(format!("cannot create {dir}: {error}")))?;
    for warning in &created.warnings {
        note!("warning: {warning}");
    }
    println!(
        "created {dir}. It contains secrets: keep it private, and back it up. Next, run:\n  {}\n\
         Then set up applications, monitoring and backups (docs/guides/deployment.md).",
        created.next_commands.join("\n  ")
    );
    Ok(())
}

/// Creates the whole directory, or nothing.
fn create(args: &InitArgs) -> Result<Created, FolderError> {
    let (drafts, former_name) = match args.from.is_empty() {
        true => (Vec::new(), None),
        false => existing::read(args)?,
    };
    let mut group = match drafts.is_empty() {
        true => new_group(args)?,
        false => draft::describe(&drafts)?,
    };
    group.address.clone_from(&args.group_address);
    group.external_balancer = args.external_balancer;
    group.needs_import = !drafts.is_empty() && former_name.is_none();
    let mut folder = new_folder(args, group)?;
    folder.add_bases(&drafts);
    let groups = checked_groups(&folder)?;
    let mut entries = folder.sources.clone();
    entries.extend(files::render(&folder, &groups));
    entries.insert(
        description::FILE.into(),
        Content::Public(folder.description.text()),
    );
    // An open group needs it when it is secured later.
    let password = generate_secret().map_err(SecureError::Io)?;
    entries.insert(
        PROMETHEUS_PASSWORD.into(),
        Content::Private(password + "\n"),
    );
    secure::create_directory(Path::new(&folder.dir), &entries)?;
    Ok(Created {
        warnings: warnings(args, &groups[0].nodes),
        next_commands: next_commands(args, &groups[0], former_name),
    })
}

fn new_group(args: &InitArgs) -> Result<GroupDescription, FolderError> {
    let count = args.hosts.len();
    if ![3, 5].contains(&count) {
        return Err(FolderError::HostCount(count));
    }
    let nodes = args.hosts.iter().enumerate().map(|(at, host)| {
        let node = NodeDescription {
            host: host.clone(),
            witness: args.witness && at + 1 == count,
            ..NodeDescription::default()
        };
        (format!("n{at}"), node)
    });
    Ok(GroupDescription {
        name: args.broker_name().unwrap_or("broker-a").to_string(),
        nodes: nodes.collect(),
        ..GroupDescription::default()
    })
}

/// Generates the secrets, and gives each `--set` its place in the folder.
fn new_folder(args: &InitArgs, mut group: GroupDescription) -> Result<Folder, FolderError> {
    let mut description = Description::default();
    let mut secrets = Values::new();
    for Setting { key, value } in &args.set {
        let keys = match key.as_str() {
            "brokerName" => continue,
            "dLegerPeers" => {
                group.set_peers(value)?;
                continue;
            }
            "dLegerGroup" | "controllerAddr" | "preferredLeaderId" => &mut group.keys,
            _ if matches!(check_public_key(key), Err(KeyError::Secret(_))) => &mut secrets,
            _ => &mut description.keys,
        };
        keys.insert(key.clone(), value.clone());
    }
    description.groups.push(group);
    let dir = secure::absolute_path(&args.dir)?;
    let mut sources = secure::generate(&dir, &description.hosts(), secure::ADMIN_NAME)?;
    if !secrets.is_empty() {
        sources.insert(
            SECRET_KEYS.into(),
            Content::Private(as_properties(&secrets)),
        );
    }
    Ok(Folder {
        dir,
        description,
        sources,
        issued: None,
        package: None,
    })
}

fn warnings(args: &InitArgs, nodes: &[Node]) -> BTreeSet<String> {
    let mut warnings = BTreeSet::new();
    let names_admins = args
        .set
        .iter()
        .any(|setting| setting.key == "adminWhitelist");
    for Node {
        config, is_secured, ..
    } in nodes
    {
        warnings.extend(config.warnings.iter().cloned());
        warnings.extend(config.exposures());
        if *is_secured && config.security.server_tls.mode == TlsMode::Enforcing {
            warnings.insert(CLIENTS_WITHOUT_TLS.to_string());
        }
        if !names_admins && !config.security.auth.authenticates {
            warnings.insert(ADMIN_MACHINES.to_string());
        }
        if !args.from.is_empty() && config.name_servers.is_empty() {
            let text = "a file has no namesrvAddr, so clients of your existing name servers will \
                        not find that node. Use a new directory and --set namesrvAddr=LIST";
            warnings.insert(text.to_string());
        }
    }
    warnings
}

fn next_commands(args: &InitArgs, group: &Group, former_name: Option<String>) -> Vec<String> {
    let path = |name: &str| quoted(&args.dir.join(name).to_string_lossy());
    let mut commands = Vec::new();
    if group.description.needs_import {
        commands.push(format!("{} --no-start", path("deploy")));
        let import = "# Import RocketMQ's store now (docs/guides/migration.md).";
        commands.push(import.to_string());
    }
    commands.push(path("deploy"));
    commands.push(format!(". {}", path("admin.env")));
    let node = group.first_data_node();
    if let Some(former_name) = &former_name {
        // The name servers also list RocketMQ's group, so each command must select a group.
        let from = quoted(former_name);
        let into = quoted(&node.config.broker_name);
        commands.push(format!("quorumlog status --broker-name {into}"));
        commands.push(format!(
            "quorumlog migrate --from {from} --into {into} --dry-run"
        ));
        return commands;
    }
    commands.push("quorumlog status".to_string());
    commands.push(if group.elects() {
        let file = path("drill-group.conf");
        format!("quorumlog drill leader-kill --repeat 1 --on {file} --yes-damage-this-group")
    } else {
        // systemd restarts the killed node.
        let host = &node.host;
        let hook = format!("ssh {host} sudo -n systemctl kill -s KILL quorumlog");
        format!("quorumlog drill watch --duration 60s --hook '{hook}'")
    });
    commands
}

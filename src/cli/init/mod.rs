//! `quorumlog init`: writes all files of a production group into a new directory.
//!
//! The directory extends that of `quorumlog secure init`, so `quorumlog secure renew` accepts it.
//! The command contacts no host. Generated shell scripts install the files, so that an operator can
//! read them first, or replace them with other tools.

mod args;
mod checks;
mod error;
mod files;
mod nodes;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::path::Path;

pub(crate) use self::args::InitArgs;
use self::error::InitError;
use self::files::{Deployment, quoted};
use self::nodes::Node;
use crate::error::CliError;
use crate::secure::{self, SecureError};
use quorumlog::config::TlsMode;
use quorumlog::tls::generate_secret;

const CLIENTS_WITHOUT_TLS: &str = "the group will reject clients without TLS: the remoting clients \
    for Go (v2.1.2), C++ and Node. If you use one, delete the new directory before you deploy, and \
    repeat this command with --set tls.server.mode=permissive";

const ADMIN_MACHINES: &str = "drills and admin tools will work only on the machines in \
    adminWhitelist, by default the hosts. To use them on this machine too, delete the new \
    directory before you deploy, and repeat this command with --set adminWhitelist=LIST";

/// The output of a successful run.
#[derive(Debug)]
struct Created {
    warnings: BTreeSet<String>,
    next_commands: Vec<String>,
}

pub(super) fn run(args: &InitArgs) -> Result<(), CliError> {
    let dir = args.dir.display();
    let created =
        create(args).map_err(|error| CliError::new(format!("cannot create {dir}: {error}")))?;
    for warning in &created.warnings {
        eprintln!("warning: {warning}");
    }
    println!(
        "created {dir}. It contains secrets: keep it private, and back it up. Next, run:\n  {}\n\
         Then set up applications, monitoring and backups (docs/guides/deployment.md).",
        created.next_commands.join("\n  ")
    );
    Ok(())
}

/// Creates the whole directory, or nothing.
fn create(args: &InitArgs) -> Result<Created, InitError> {
    let nodes = nodes::build(args)?;
    checks::check(args, &nodes)?;
    let dir = secure::absolute_path(&args.dir)?;
    let deployment = Deployment {
        dir: &dir,
        nodes: &nodes,
        floating_address: args.floating_address(),
        needs_import: !args.from.is_empty() && nodes[0].former_name.is_none(),
    };
    let mut hosts: Vec<String> = nodes.iter().map(|node| node.host.clone()).collect();
    hosts.extend(args.group_address.clone());
    let mut entries = secure::generate(&dir, &hosts)?;
    deployment.add_files(&mut entries, &generate_secret().map_err(SecureError::Io)?);
    secure::create_directory(Path::new(&dir), &entries)?;
    Ok(Created {
        warnings: warnings(args, &nodes),
        next_commands: next_commands(args, &deployment),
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

fn next_commands(args: &InitArgs, deployment: &Deployment<'_>) -> Vec<String> {
    let path = |name: &str| quoted(&args.dir.join(name).to_string_lossy());
    let mut commands = Vec::new();
    if deployment.needs_import {
        commands.push(format!("{} --no-start", path("deploy")));
        let import = "# Import RocketMQ's store now (docs/guides/migration.md).";
        commands.push(import.to_string());
    }
    commands.push(path("deploy"));
    commands.push(format!(". {}", path("admin.env")));
    let node = deployment.first_data_node();
    if let Some(former_name) = &node.former_name {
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
    commands.push(if deployment.supports_drill_file() {
        let file = path("drill-group.conf");
        format!("quorumlog drill leader-kill --repeat 1 --on {file} --yes-damage-this-group")
    } else {
        // systemd restarts the killed node.
        let host = &node.host;
        let hook = format!("ssh root@{host} systemctl kill -s KILL quorumlog");
        format!("quorumlog drill watch --duration 60s --hook '{hook}'")
    });
    commands
}

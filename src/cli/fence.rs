//! `quorumlog fence`: shows and changes the old members that a recovered node fences.

use std::path::PathBuf;
use std::process::ExitCode;

use quorumlog_raft::log::{AddressList, base_name, identity_of, supersedes};
use quorumlog_runtime::env::Env;
use serde_json::json;

use super::args::{Confirm, Format};
use super::error::{CliError, CliResult};
use super::recover::{check_user, peer_address};
use super::serve;

#[derive(clap::Args, Debug)]
pub(super) struct FenceArgs {
    /// The node's data directory (storePathRootDir); the node may be running
    #[arg(value_name = "DATA_DIR")]
    dir: PathBuf,
    /// Fence the old members at these peer addresses, separated by commas
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', value_parser = peer_address)]
    add: Vec<String>,
    /// Stop calling these addresses, whose old data directories can no longer start
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    dismiss: Vec<String>,
    #[command(flatten)]
    confirm: Confirm,
    #[command(flatten)]
    format: Format,
}

impl FenceArgs {
    /// Describes the change for the confirmation.
    fn action(&self) -> String {
        let changes = [("fence", &self.add), ("stop fencing", &self.dismiss)];
        let changes = changes.iter().filter(|(_, list)| !list.is_empty());
        let texts =
            changes.map(|(verb, list)| format!("{verb} the old members at {}", list.join(",")));
        Vec::from_iter(texts).join(", and ")
    }
}

pub(super) fn run(args: &FenceArgs) -> CliResult {
    let dir = args.dir.display();
    let owner = identity_of(&args.dir);
    if !owner.is_some_and(|owner| supersedes(&owner.group, base_name(&owner.group))) {
        return Err(CliError::new(format!(
            "{dir} is unreadable, or its group has replaced no other group. Pass the data \
             directory of a node that has joined the recovered group"
        )));
    }
    let failed = |error: std::io::Error| {
        CliError::new(format!(
            "cannot use the fence list in {dir}: {error}. Check the permissions and the disk"
        ))
    };
    let env = Env::real();
    let before = AddressList::Fence
        .read(&*env.files, &args.dir)
        .map_err(failed)?;
    let mut listed = before.clone();
    listed.extend(args.add.iter().cloned());
    for address in &args.dismiss {
        if !listed.remove(address) {
            return Err(CliError::new(format!(
                "{address} is not in the fence list. To see the list, run `quorumlog fence {dir}`"
            )));
        }
    }
    let json = json!({ "addresses": listed });
    if listed != before {
        check_user(&args.dir)?;
        if !args.confirm.ask(args.format.json, &json, &args.action())? {
            return Ok(ExitCode::SUCCESS);
        }
        serve::keep_new_files_private();
        AddressList::Fence
            .write(&*env.files, &args.dir, &listed)
            .map_err(failed)?;
    }
    let listed: Vec<String> = listed.into_iter().collect();
    let text = match listed.is_empty() {
        true => "This node fences no address.".to_string(),
        false => format!("This node fences {}", listed.join(",")),
    };
    args.format.print(&json, &text)?;
    Ok(ExitCode::SUCCESS)
}

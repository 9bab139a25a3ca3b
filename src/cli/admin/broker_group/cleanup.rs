//! `quorumlog retention` and `quorumlog replica`: remove expired messages and lost replicas.

use quorumlog_client::admin;
use serde_json::json;

use super::settings::BrokerSettings;
use crate::CliError;
use crate::admin::cluster::Common;
use crate::args::Confirm;

#[derive(clap::Subcommand, Debug)]
pub(crate) enum RetentionCommand {
    /// Delete the segments that are older than fileReservedTime, without waiting for deleteWhen
    DeleteExpired {
        #[command(flatten)]
        confirm: Confirm,
        #[command(flatten)]
        common: Common,
    },
}

impl RetentionCommand {
    pub fn run(self) -> Result<(), CliError> {
        let RetentionCommand::DeleteExpired { confirm, common } = self;
        common.change(|cluster| {
            let mut found = cluster.ask(BrokerSettings::read)?;
            let hours = BrokerSettings::distinct(&found, "fileReservedTime");
            let what = format!("the segments that are older than {} h", hours.join(" or "));
            let json = json!({"fileReservedTime": hours});
            let action = format!("delete {what} (consumed or not)");
            if !cluster.confirm(confirm, &found, &json, &action)? {
                return Ok(());
            }
            let request = admin::delete_expired();
            cluster.apply_to(&mut found, |broker, _| broker.submit(&request))?;
            cluster.print_change(&found, &json, &format!("started the deletion of {what}"))
        })
    }
}

#[derive(clap::Subcommand, Debug)]
pub(crate) enum ReplicaCommand {
    /// Remove a stopped slave or learner, so that the group no longer waits for it
    Remove {
        /// The brokerId of the replica
        broker_id: u64,
        #[command(flatten)]
        confirm: Confirm,
        #[command(flatten)]
        common: Common,
    },
}

impl ReplicaCommand {
    pub fn run(self) -> Result<(), CliError> {
        let ReplicaCommand::Remove {
            broker_id,
            confirm,
            common,
        } = self;
        let request = admin::remove_replica(broker_id);
        common.change(|cluster| {
            cluster.require_one("a brokerId")?;
            let json = json!({"broker_id": broker_id});
            let action = format!(
                "remove the replica with brokerId {broker_id}, if it is a stopped slave or \
                 learner. A later master then starts without the messages that only this replica \
                 has"
            );
            if !confirm.ask(cluster.json, &json, &action)? {
                return Ok(());
            }
            cluster.apply(|broker| broker.submit(&request))?;
            let text = format!("removed the replica with brokerId {broker_id}");
            cluster.print(&json, &text)
        })
    }
}

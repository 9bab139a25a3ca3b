//! `quorumlog upgrade`: shows the format levels of the broker groups, and raises them.
//!
//! The reports only select the level and explain obstacles. The leader checks every member again.

use std::time::{Duration, Instant};

use quorumlog_client::admin;
use quorumlog_client::status::upgrade::{Stage, Upgrade};
use quorumlog_client::status::{GroupReport, Member};
use serde::Serialize;
use serde_json::{Value, json};

use super::nodes::Nodes;
use crate::CliError;
use crate::admin::broker::Broker;
use crate::admin::cluster::{Cluster, Common};
use crate::admin::output;
use crate::args::{Confirm, positive_duration};

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

#[derive(clap::Subcommand, Debug)]
pub(crate) enum UpgradeCommand {
    /// Show the format level of each broker group, and the version of each member
    Status {
        #[command(flatten)]
        common: Common,
    },
    /// Raise the format level to the highest that all members read; older binaries cannot return
    Finalize {
        /// The time limit for retries. It is safe to run the command again
        #[arg(long, value_name = "DURATION", default_value = "30s")]
        #[arg(value_parser = positive_duration)]
        timeout: Duration,
        #[command(flatten)]
        confirm: Confirm,
        #[command(flatten)]
        common: Common,
    },
}

impl UpgradeCommand {
    pub fn run(self) -> Result<(), CliError> {
        match self {
            UpgradeCommand::Status { common } => common.run(status),
            UpgradeCommand::Finalize {
                timeout,
                confirm,
                common,
            } => common.change(|cluster| finalize(cluster, confirm, timeout)),
        }
    }
}

fn nodes(broker: &Broker) -> Nodes {
    Nodes(broker.group.addresses.clone())
}

/// The state of the upgrade in one broker group.
#[derive(Serialize)]
struct UpgradeOutput {
    broker: String,
    state: &'static str,
    level: u16,
    members: Vec<MemberRow>,
}

/// One member. Its version and its levels are `None` if it does not respond.
#[derive(Serialize)]
struct MemberRow {
    node: String,
    address: Option<String>,
    version: Option<String>,
    level: Option<u16>,
    level_required: Option<u16>,
    level_max: Option<u16>,
}

fn status(cluster: &Cluster) -> Result<(), CliError> {
    let (mut objects, mut sections) = (Vec::new(), Vec::new());
    for (broker, group) in cluster.ask(|broker| nodes(broker).report())? {
        let upgrade = Upgrade::of(&group.members);
        let rows: Vec<_> = group.members.iter().map(member_row).collect();
        let columns = ["node", "version", "level", "level_required", "level_max"];
        let table = output::table(&columns, &rows, "");
        sections.push(format!("{}: {upgrade}\n\n{table}", group.group));
        objects.push(UpgradeOutput {
            broker: group.group.clone(),
            state: upgrade.state(),
            level: upgrade.level,
            members: rows,
        });
        if let Some(member) = group.members.iter().find(|member| member.report.is_none()) {
            let error = CliError::unknown(format!("{} does not respond", member.label));
            cluster.record::<()>(&broker.group, Err(error));
        }
    }
    cluster.print(&objects, &sections.join("\n"))
}

fn member_row(member: &Member) -> MemberRow {
    let report = member.report.as_ref();
    MemberRow {
        node: member.label.clone(),
        address: member.address.clone(),
        version: report.map(|node| node.program.version.clone()),
        level: report.map(|node| node.program.format_level),
        level_required: report.map(|node| node.program.format_level_required),
        level_max: report.map(|node| node.program.format_level_max),
    }
}

/// The change of one group's level. Both levels are equal if the group needs no change.
#[derive(Serialize)]
struct LevelChange {
    broker: String,
    previous: u16,
    level: u16,
}

impl LevelChange {
    fn of(group: GroupReport) -> Result<LevelChange, CliError> {
        let upgrade = Upgrade::of(&group.members);
        let obstacle = format!("nothing was changed at {upgrade}");
        let level = match upgrade.stage {
            Stage::Current => upgrade.level,
            Stage::Ready(level) => level,
            Stage::Mixed(_) => return Err(CliError::new(obstacle)),
            Stage::Unknown(_) => return Err(CliError::unknown(obstacle)),
        };
        Ok(LevelChange {
            broker: group.group,
            previous: upgrade.level,
            level,
        })
    }

    fn raises(&self) -> bool {
        self.level > self.previous
    }

    fn describe(&self) -> String {
        let (broker, from, to) = (&self.broker, self.previous, self.level);
        format!("the format level of {broker} from {from} to {to}")
    }

    /// Repeats the request until its result is known. The request names the confirmed level, so a
    /// late copy changes nothing.
    fn execute(&self, nodes: &Nodes, timeout: Duration) -> Result<(), CliError> {
        let request = admin::finalize_upgrade(self.level);
        let started = Instant::now();
        loop {
            match nodes.change(&request) {
                Err(error) if error.is_temporary() && started.elapsed() < timeout => {
                    std::thread::sleep(RETRY_INTERVAL);
                }
                // A refusal of the last copy does not cover the earlier copies.
                Err(error) if error.is_temporary() => return Err(error.into_unknown()),
                result => return result,
            }
        }
    }
}

/// Changes no group unless all selected groups are ready.
fn finalize(cluster: &Cluster, confirm: Confirm, timeout: Duration) -> Result<(), CliError> {
    let mut steps = cluster.ask(|broker| LevelChange::of(nodes(broker).report()?))?;
    cluster.require_all()?;
    let raising = steps.iter().filter(|(_, step)| step.raises());
    let changes: Vec<_> = raising.map(|(_, step)| step.describe()).collect();
    if !changes.is_empty() {
        let changes = changes.join(", and ");
        let action = format!("raise {changes}. Older binaries can then no longer read the data");
        if !confirm.ask(cluster.json, &steps_json(&steps), &action)? {
            return Ok(());
        }
        cluster.apply_to(&mut steps, |broker, step| {
            step.execute(&nodes(broker), timeout)
        })?;
    }
    let lines = steps.iter().map(|(_, step)| match step.raises() {
        true => format!("raised {}\n", step.describe()),
        false => format!(
            "{} is already at format level {}\n",
            step.broker, step.level
        ),
    });
    cluster.print(&steps_json(&steps), &lines.collect::<String>())
}

fn steps_json(steps: &[(&Broker, LevelChange)]) -> Value {
    let groups: Vec<_> = steps.iter().map(|(_, step)| step).collect();
    json!({"groups": groups})
}

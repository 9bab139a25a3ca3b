//! `quorumlog config get`, `set` and `unset`: the settings of running brokers.

use std::collections::BTreeSet;

use quorumlog_client::admin;
use quorumlog_config::live::{Values, as_properties, check_changes};
use quorumlog_config::raw_properties;
use serde::Serialize;
use serde_json::json;

use crate::CliError;
use crate::admin::broker::Broker;
use crate::admin::cluster::{Cluster, Common, PerGroup};
use crate::args::{Confirm, Setting};

#[derive(clap::Subcommand, Debug)]
pub(crate) enum SettingsCommand {
    /// Show the effective settings of each leader, or of the node that --broker names
    Get {
        /// The keys to show [default: all]
        #[arg(value_name = "KEY")]
        keys: Vec<String>,
        #[command(flatten)]
        common: Common,
    },
    /// Change settings on all nodes without a restart; the values override the files
    Set {
        /// The settings, such as fileReservedTime=48
        #[arg(value_name = "KEY=VALUE", required = true)]
        settings: Vec<Setting>,
        #[command(flatten)]
        confirm: Confirm,
        #[command(flatten)]
        common: Common,
    },
    /// Remove run-time settings, so that the configuration files apply again
    Unset {
        /// The keys to remove
        #[arg(value_name = "KEY", required = true)]
        keys: Vec<String>,
        #[command(flatten)]
        confirm: Confirm,
        #[command(flatten)]
        common: Common,
    },
}

impl SettingsCommand {
    pub fn run(&self) -> Result<(), CliError> {
        match self {
            Self::Get { keys, common } => common.run(|cluster| get(cluster, keys)),
            Self::Set {
                settings,
                confirm,
                common,
            } => {
                let changes = settings.iter().cloned().map(|new| (new.key, new.value));
                common.change(|cluster| change(cluster, &changes.collect(), *confirm))
            }
            Self::Unset {
                keys,
                confirm,
                common,
            } => {
                let changes = keys.iter().map(|key| (key.clone(), String::new()));
                common.change(|cluster| change(cluster, &changes.collect(), *confirm))
            }
        }
    }
}

/// The settings of one node.
pub(in crate::admin) struct BrokerSettings {
    effective: Values,
    /// The keys that were set at run time, each with the value of the file or the default.
    overridden: Values,
}

impl BrokerSettings {
    pub fn read(broker: &Broker) -> Result<BrokerSettings, CliError> {
        let texts = broker.ask(&admin::settings())?;
        let invalid = |line| CliError::new(format!("cannot decode line {line} of the settings"));

        Ok(BrokerSettings {
            effective: raw_properties(&texts.effective).map_err(invalid)?,
            overridden: raw_properties(&texts.overridden).map_err(invalid)?,
        })
    }

    /// Returns the different effective values of `key`.
    pub fn distinct(found: &PerGroup<'_, BrokerSettings>, key: &str) -> Vec<String> {
        distinct(found.iter().map(|(_, node)| node.effective.get(key)))
    }

    /// Returns the value that `key` has without a run-time setting.
    fn configured(&self, key: &str) -> Option<&String> {
        self.overridden.get(key).or(self.effective.get(key))
    }
}

fn distinct<'a>(values: impl Iterator<Item = Option<&'a String>>) -> Vec<String> {
    let values: BTreeSet<_> = values.flatten().collect();
    values.into_iter().cloned().collect()
}

/// One row of `config get`.
#[derive(Serialize)]
struct SettingRow<'a> {
    key: &'a str,
    source: &'static str,
    value: &'a str,
}

fn get(cluster: &Cluster, keys: &[String]) -> Result<(), CliError> {
    let found = cluster.ask(BrokerSettings::read)?;
    let is_unknown = |key: &&String| BrokerSettings::distinct(&found, key).is_empty();
    if let Some(key) = keys.iter().find(is_unknown) {
        let text = format!("the brokers do not report {key}. See `quorumlog config get`");
        return Err(cluster.absent(text));
    }
    let mut rows = Vec::new();
    for (broker, node) in &found {
        let values = node.effective.iter();
        for (key, value) in values.filter(|(key, _)| keys.is_empty() || keys.contains(key)) {
            let source = node.overridden.get(key).map_or("startup", |_| "run time");
            rows.push(cluster.row(broker, SettingRow { key, source, value }));
        }
    }
    rows.sort_by_key(|row| row.fields.key);
    let text = cluster.table(&["key", "broker", "source", "value"], &rows, "no settings");
    cluster.print(&rows, &text)
}

/// Applies `changes`, in which an empty value removes a run-time setting.
fn change(cluster: &Cluster, changes: &Values, confirm: Confirm) -> Result<(), CliError> {
    check_changes(changes).map_err(CliError::of)?;
    let mut found = cluster.ask(BrokerSettings::read)?;
    let (mut rows, mut parts) = (Vec::new(), Vec::new());
    for (key, value) in changes {
        let before = BrokerSettings::distinct(&found, key);
        let after = match value.as_str() {
            "" => distinct(found.iter().map(|(_, node)| node.configured(key))),
            _ => vec![value.clone()],
        };
        let [old, new] = [&before, &after].map(|values| values.join("' or '"));
        parts.push(format!("{key} from '{old}' to '{new}'"));
        rows.push(json!({"key": key, "before": before, "after": after}));
    }
    let (what, json) = (parts.join(", "), json!({"changes": rows}));
    if !cluster.confirm(confirm, &found, &json, &format!("change {what}"))? {
        return Ok(());
    }
    let request = admin::change_settings(as_properties(changes));
    cluster.apply_to(&mut found, |broker, _| broker.submit(&request))?;
    cluster.print_change(&found, &json, &format!("changed {what}"))
}

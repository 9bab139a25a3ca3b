//! Connections to all selected broker groups, and the record of the groups that have failed.
//!
//! A command continues with the groups that respond and prints their results. It then fails with
//! one line for each other group, so that a partial result never looks complete.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::broker::{Broker, CONNECT_TIMEOUT, Purpose};
use super::output;
use crate::CliError;
use crate::args::Confirm;
use crate::client::{BrokerGroup, ServerArgs, concurrently, only_group};

#[derive(clap::Args, Debug)]
pub(crate) struct Common {
    /// Print JSON instead of text
    #[arg(long)]
    pub(super) json: bool,
    #[command(flatten)]
    pub(super) servers: ServerArgs,
}

/// The result of a request in each group that has responded, in the order of the group names.
pub(super) type PerGroup<'a, T> = Vec<(&'a Broker, T)>;

pub(super) struct Cluster {
    groups: Vec<BrokerGroup>,
    brokers: Vec<Broker>,
    /// The first error of each group, by group name. Such a group receives no further requests.
    failures: RefCell<BTreeMap<String, CliError>>,
    /// Whether the output must name the groups, because there are or may be several.
    pub names_groups: bool,
    pub json: bool,
}

/// An object of the output that belongs to one broker group.
#[derive(Serialize)]
pub(super) struct InGroup<T> {
    /// The group's name, if the output names the groups.
    #[serde(skip_serializing_if = "Option::is_none")]
    broker: Option<String>,
    #[serde(flatten)]
    pub fields: T,
}

/// An object of the output that concerns several broker groups.
#[derive(Serialize)]
pub(super) struct OnGroups<T> {
    /// The names of the groups, if the output names the groups.
    #[serde(skip_serializing_if = "Option::is_none")]
    brokers: Option<Vec<String>>,
    #[serde(flatten)]
    pub fields: T,
}

impl<T> OnGroups<T> {
    /// Returns the end of a sentence, such as ` on a, b`. It is empty unless the output names the
    /// groups.
    pub fn suffix(&self) -> String {
        match &self.brokers {
            Some(names) => format!(" on {}", names.join(", ")),
            None => String::new(),
        }
    }
}

/// A sum over all groups. Its JSON form is a number, or the string `unknown`.
#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Total {
    /// A group has failed.
    Unknown,
    #[serde(untagged)]
    Known(i64),
}

impl Common {
    /// Connects to the selected groups and runs `command`. Fails if any group has failed.
    pub(super) fn run(
        &self,
        command: impl FnOnce(&Cluster) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        self.run_for(Purpose::Query, command)
    }

    fn run_for(
        &self,
        purpose: Purpose,
        command: impl FnOnce(&Cluster) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        let groups = self.servers.groups(CONNECT_TIMEOUT)?;
        let mut cluster = Cluster {
            brokers: Vec::new(),
            failures: RefCell::default(),
            names_groups: self.names_groups(&groups),
            json: self.json,
            groups,
        };
        let opened = concurrently(&cluster.groups, |group| Broker::connect_for(purpose, group));
        let opened = cluster.groups.iter().zip(opened);
        let brokers =
            Vec::from_iter(opened.filter_map(|(group, result)| cluster.record(group, result)));
        cluster.brokers = brokers;
        let outcome = cluster.require_any().and_then(|()| command(&cluster));
        let failures = cluster.failures.take().into_values();
        CliError::join(outcome.err().into_iter().chain(failures)).map_or(Ok(()), Err)
    }

    /// Like [`Common::run`], for a command that changes the groups. Fails if the selected groups
    /// belong to several clusters.
    pub(super) fn change(
        &self,
        command: impl FnOnce(&Cluster) -> Result<(), CliError>,
    ) -> Result<(), CliError> {
        self.run_for(Purpose::Change, |cluster| {
            let names =
                BTreeSet::from_iter(cluster.groups.iter().map(|group| group.cluster.as_str()));
            if names.len() > 1 {
                return Err(CliError::new(format!(
                    "the name servers list several clusters. Select one with --cluster {}",
                    Vec::from_iter(names).join(" or ")
                )));
            }
            command(cluster)
        })
    }

    pub(super) fn names_groups(&self, selected: &[BrokerGroup]) -> bool {
        selected.len() > 1 || self.servers.broker_name.is_some() || self.servers.cluster.is_some()
    }
}

impl Cluster {
    /// Runs `request` on all groups concurrently, and leaves out the groups whose result is
    /// unknown. Fails if a group rejects the request, or if no group responds.
    pub fn ask<T: Send>(
        &self,
        request: impl Fn(&Broker) -> Result<T, CliError> + Sync,
    ) -> Result<PerGroup<'_, T>, CliError> {
        let results = self.apply(request)?;
        if self.failures.borrow().values().all(CliError::is_temporary) {
            return Ok(results);
        }
        Err(self.take_failures())
    }

    /// Like [`Cluster::ask`], but also continues after a rejection, so that the command can print
    /// what it has changed in the other groups.
    pub fn apply<T: Send>(
        &self,
        request: impl Fn(&Broker) -> Result<T, CliError> + Sync,
    ) -> Result<PerGroup<'_, T>, CliError> {
        let results = concurrently(self.responding(), |broker| (broker, request(broker)));
        let results = results
            .into_iter()
            .filter_map(|(broker, result)| Some((broker, self.record(&broker.group, result)?)));
        let results = Vec::from_iter(results);
        self.require_any().map(|()| results)
    }

    /// Runs `request` on the groups in `found`, and removes the groups that fail from that list.
    /// Fails if no group remains.
    pub fn apply_to<T: Sync>(
        &self,
        found: &mut PerGroup<'_, T>,
        request: impl Fn(&Broker, &T) -> Result<(), CliError> + Sync,
    ) -> Result<(), CliError> {
        let mut results =
            concurrently(&*found, |(broker, value)| request(broker, value)).into_iter();
        found.retain(|(broker, _)| {
            let result = results.next();
            result.is_some_and(|result| self.record(&broker.group, result).is_some())
        });
        if found.is_empty() {
            return Err(self.take_failures());
        }
        Ok(())
    }

    /// Like [`Cluster::ask`], and keeps only the groups that return a value. Fails with `absent` if
    /// all groups have responded and none has a value.
    pub fn find<T: Send>(
        &self,
        request: impl Fn(&Broker) -> Result<Option<T>, CliError> + Sync,
        absent: String,
    ) -> Result<PerGroup<'_, T>, CliError> {
        let results = self.ask(request)?.into_iter();
        let found = Vec::from_iter(results.filter_map(|(broker, value)| Some((broker, value?))));
        if found.is_empty() {
            return Err(self.absent(absent));
        }
        Ok(found)
    }

    /// Returns the error `text` for something that no group has, unless a group has not responded.
    pub fn absent(&self, text: String) -> CliError {
        if self.is_complete() {
            CliError::new(text)
        } else {
            CliError::unknown("not found in the broker groups that responded")
        }
    }

    /// Returns the value of `result`, or records its error as the failure of `group`.
    pub fn record<T>(&self, group: &BrokerGroup, result: Result<T, CliError>) -> Option<T> {
        let record = |error: CliError| {
            let error = if self.names_groups {
                error.in_group(&group.name)
            } else {
                error
            };
            let mut failures = self.failures.borrow_mut();
            failures.entry(group.name.clone()).or_insert(error);
        };
        result.map_err(record).ok()
    }

    /// Fails unless exactly one group is selected. `what` names the option that requires this.
    pub fn require_one(&self, what: &str) -> Result<(), CliError> {
        only_group(&self.groups, what).map(drop)
    }

    /// Fails if a selected group has not responded. A deletion calls this first, because the object
    /// would return with that group.
    pub fn require_all(&self) -> Result<(), CliError> {
        if self.is_complete() {
            return Ok(());
        }
        // The failure of a silent group still makes the result of the command unknown.
        Err(CliError::refused(format!(
            "nothing was changed, because there is no response from {}. Repeat the command later, \
             or select one broker group with --broker-name",
            self.failed().join(", ")
        )))
    }

    /// Like [`Confirm::ask`], for an action on the groups in `found`.
    pub fn confirm<T>(
        &self,
        confirm: Confirm,
        found: &PerGroup<'_, T>,
        plan: &impl Serialize,
        action: &str,
    ) -> Result<bool, CliError> {
        let plan = self.on(found, plan);
        confirm.ask(self.json, &plan, &format!("{action}{}", plan.suffix()))
    }

    /// Returns the groups that have not failed.
    pub fn responding(&self) -> Vec<&Broker> {
        let failures = self.failures.borrow();
        let has_not_failed = |broker: &&Broker| !failures.contains_key(&broker.group.name);
        self.brokers.iter().filter(has_not_failed).collect()
    }

    /// Returns the names of the groups that have failed.
    pub fn failed(&self) -> Vec<String> {
        self.failures.borrow().keys().cloned().collect()
    }

    fn is_complete(&self) -> bool {
        self.failures.borrow().is_empty()
    }

    fn require_any(&self) -> Result<(), CliError> {
        if self.responding().is_empty() {
            return Err(self.take_failures());
        }
        Ok(())
    }

    fn take_failures(&self) -> CliError {
        let joined = CliError::join(self.failures.take().into_values());
        joined.unwrap_or_else(|| CliError::unknown("no broker group responds"))
    }

    pub fn total(&self, sum: i64) -> Total {
        if self.is_complete() {
            Total::Known(sum)
        } else {
            Total::Unknown
        }
    }

    /// Formats a sum over all groups with its noun, as a lower bound if a group has failed.
    pub fn counted(&self, sum: i64, what: &str) -> String {
        let bound = if self.is_complete() { "" } else { "at least " };
        format!("{bound}{}", output::counted(sum, what))
    }

    /// Adds the field `broker` to an object, if the output names the groups.
    pub fn row<T>(&self, broker: &Broker, fields: T) -> InGroup<T> {
        InGroup {
            broker: self.names_groups.then(|| broker.group.name.clone()),
            fields,
        }
    }

    /// Adds the field `brokers` to an object, if the output names the groups.
    pub fn on<R, T>(&self, results: &PerGroup<'_, R>, fields: T) -> OnGroups<T> {
        let names = results.iter().map(|(broker, _)| broker.group.name.clone());
        OnGroups {
            brokers: self.names_groups.then(|| names.collect()),
            fields,
        }
    }

    /// Renders a table. The columns `broker` and `brokers` appear only if the output names the
    /// groups.
    pub fn table(&self, columns: &[&str], rows: &[impl Serialize], empty: &str) -> String {
        let mut columns = columns.to_vec();
        columns.retain(|name| self.names_groups || !name.starts_with("broker"));
        if self.is_complete() {
            output::table(&columns, rows, empty)
        } else {
            output::table(&columns, rows, "none in the broker groups that responded")
        }
    }

    pub fn print(&self, json: &impl Serialize, text: &str) -> Result<(), CliError> {
        output::print(self.json, json, text)
    }

    /// Prints the result of a change, with the groups in `changed`.
    pub fn print_change<T>(
        &self,
        changed: &PerGroup<'_, T>,
        json: &impl Serialize,
        text: &str,
    ) -> Result<(), CliError> {
        let json = self.on(changed, json);
        self.print(&json, &format!("{text}{}", json.suffix()))
    }
}

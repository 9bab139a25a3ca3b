//! Compares the topics and the consumer groups of several broker groups, with two requests each.

use std::collections::BTreeMap;
use std::time::Duration;

use quorumlog_client::admin;
use quorumlog_migration::differences::{Comparison, Difference};

use crate::admin::output::counted;
use crate::client::{self, concurrently};

/// The timeout for a table, which can have several MiB.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The most differences in the text without `--verbose`.
const SHOWN_MAX: usize = 10;

#[derive(Default)]
pub(super) struct Across {
    pub differences: Vec<Difference>,
    /// The errors of the groups that could not be compared, by name.
    errors: BTreeMap<String, String>,
}

impl Across {
    /// Compares the groups in `addresses`, which has one node for each name.
    pub fn fetch(addresses: &BTreeMap<&str, &str>) -> Across {
        let mut across = Across::default();
        if addresses.len() < 2 {
            return across;
        }
        let tables = concurrently(addresses.values(), |address| {
            client::call_first(address, TIMEOUT, async |node| {
                let topics = node.ask(&admin::topics()).await?;
                Ok((topics, node.ask(&admin::groups()).await?))
            })
        });
        let mut comparison = Comparison::default();
        for (name, result) in addresses.keys().zip(tables) {
            match result {
                Ok((topics, groups)) => comparison.add(name, &topics, &groups),
                Err(error) => drop(across.errors.insert(name.to_string(), error.to_string())),
            }
        }
        across.differences = comparison.differences();
        across
    }

    /// Returns the end of the cluster's first line, and the lines below it.
    pub fn text(&self, verbose: bool) -> String {
        let count = self.differences.len();
        let mut text = String::new();
        if count > 0 {
            text += &format!("; they differ in {}", counted(count as i64, "setting"));
            let shown = if verbose { count } else { count.min(SHOWN_MAX) };
            text.extend(
                self.differences[..shown]
                    .iter()
                    .map(|found| format!("\n  {found}")),
            );
            if shown < count {
                text += "\n  --verbose lists the others.";
            }
            text += "\n  Align them with `quorumlog topic update` and `quorumlog group update`.";
        }
        for (name, error) in &self.errors {
            text += &format!("\n  The topics and groups of {name} were not compared: {error}");
        }
        text
    }

    /// Returns the differences of one broker group, or `None` if it was not compared.
    pub fn differences_of(&self, name: &str) -> Option<Vec<&Difference>> {
        let own = self
            .differences
            .iter()
            .filter(|found| found.values.contains_key(name));
        (!self.errors.contains_key(name)).then(|| own.collect())
    }
}

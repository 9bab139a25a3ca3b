//! The findings that keep a broker group running, and the operator's decisions about them.

use std::collections::BTreeSet;

use serde::Serialize;

/// One reason to wait.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Backlog {
    /// The kind of backlog, or the missing evidence.
    pub what: &'static str,
    /// The topic, or the configuration key that hides a backlog.
    pub name: Option<String>,
    /// The consumer group.
    pub group: Option<String>,
    /// The client id of a broadcasting consumer.
    pub client: Option<String>,
    /// The broker group at which evidence is missing. It is `None` for the group that drains.
    pub broker: Option<String>,
    /// The number of messages, or `None` if it is unknown.
    pub messages: Option<i64>,
}

impl Backlog {
    pub(super) fn new(what: &'static str, name: Option<&str>, messages: Option<i64>) -> Backlog {
        Backlog {
            what,
            name: name.map(String::from),
            messages,
            ..Backlog::default()
        }
    }
}

/// Returns the distinct consumer groups of `rows`, or the name of a row without a group.
pub(super) fn groups_of(rows: &[Backlog]) -> Vec<String> {
    let groups = rows
        .iter()
        .filter_map(|row| row.group.clone().or(row.name.clone()));
    groups.collect::<BTreeSet<_>>().into_iter().collect()
}

/// The risks that the operator has accepted, and the facts that the operator has confirmed.
#[derive(Clone, Debug, Default)]
pub struct Decisions {
    /// The backlogs that are given up. Each name is `Topic:NAME`, `Group:NAME`, or a plain name of
    /// a topic, a consumer group or a configuration key.
    pub abandoned: Vec<String>,
    /// The consumer groups that need no evidence at the destination.
    pub assumed_moved: Vec<String>,
    /// The topics that stay behind. Their backlog still counts.
    pub excluded_topics: Vec<String>,
    /// The ordered topics whose producers are stopped.
    pub stopped_topics: Vec<String>,
    /// The ordered topics whose order is given up.
    pub reorderable_topics: Vec<String>,
    /// The consumer groups that may lose the messages that they fail to consume.
    pub send_back_losers: Vec<String>,
    /// Whether all producers of the ordered topics use the Java remoting client.
    pub has_only_java_producers: bool,
    /// The groups of other clients that send to no ordered topic.
    pub unrelated_producers: Vec<String>,
}

impl Decisions {
    /// Returns whether a topic or a configuration key is abandoned.
    pub(super) fn abandons_topic(&self, name: &str) -> bool {
        self.abandons("Topic:", name)
    }

    pub(super) fn abandons_group(&self, name: &str) -> bool {
        self.abandons("Group:", name)
    }

    fn abandons(&self, prefix: &str, name: &str) -> bool {
        let mut names = self.abandoned.iter();
        names.any(|given| given.trim_prefix(prefix) == name)
    }

    /// Removes the rows that are empty, or that the operator has decided about.
    pub(super) fn undecided(&self, mut rows: Vec<Backlog>) -> Vec<Backlog> {
        rows.retain(|row| {
            let is_excused = |group: &String| {
                self.abandons_group(group)
                    || (row.broker.is_some() && self.assumed_moved.contains(group))
            };
            row.messages != Some(0)
                && !row.name.iter().any(|name| self.abandons_topic(name))
                && !row.group.iter().any(is_excused)
        });
        rows
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_decision_removes_only_the_rows_that_it_names() {
        let lag = Backlog {
            group: Some("g".into()),
            ..Backlog::new("lag", Some("t"), Some(1))
        };
        let missing = Backlog {
            broker: Some("new".into()),
            ..lag.clone()
        };
        for (abandoned, assumed, remaining) in [
            ("t", "", 0),
            ("g", "", 0),
            ("Topic:t", "", 0),
            ("Group:t", "", 2),
            ("Topic:g", "t", 2),
            ("", "g", 1),
        ] {
            let decisions = Decisions {
                abandoned: vec![abandoned.into()],
                assumed_moved: vec![assumed.into()],
                ..Decisions::default()
            };
            let rows = [lag.clone(), missing.clone()];
            assert_eq!(decisions.undecided(rows.to_vec()), rows[..remaining]);
        }
    }
}

//! An index of the nodes' own status reports, shared by all checks. It parses each observation and
//! marks the process restarts between observations.

use std::collections::{BTreeMap, BTreeSet};

use crate::history::{Event, FaultResult, NODE, WIPE, What};

/// One parsed observation of a node. A missing or empty value is `None`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    pub t: u64,
    pub id: Option<u64>,
    pub leads: bool,
    pub learner: bool,
    pub term: Option<u64>,
    pub voted_for: Option<u64>,
    pub leader: Option<u64>,
    /// Number of other replicas that the node lists. Only a leader lists any.
    pub replicas: usize,
    pub ready: bool,
    pub appended: Option<u64>,
    pub durable: Option<u64>,
    pub committed: Option<u64>,
    pub applied: Option<u64>,
    /// First position of the node's log.
    pub begins: Option<u64>,
    /// Log position after the last applied entry.
    pub applied_end: Option<u64>,
    pub rss_bytes: Option<u64>,
    pub fds: Option<u64>,
    pub threads: Option<u64>,
}

impl View {
    fn of(t: u64, table: &BTreeMap<String, String>) -> View {
        let number = |name: &str| table.get(name).and_then(|text| text.parse().ok());
        // `n0` is node 1.
        let node = |name: &str| Some(table.get(name)?.strip_prefix('n')?.parse::<u64>().ok()? + 1);
        let node = |name: &str| node(name).or_else(|| number(name));
        let is = |name: &str, value: &str| table.get(name).is_some_and(|text| text == value);
        let replicas = table.get("raftReplicas").map_or("", String::as_str);
        View {
            t,
            id: node("raftNode"),
            leads: is("raftRole", "leader"),
            learner: is("raftRole", "learner"),
            term: number("raftTerm"),
            voted_for: node("raftVotedFor"),
            leader: node("raftLeader"),
            replicas: replicas.split_terminator(';').count(),
            ready: is("raftReady", "true"),
            appended: number("raftAppended"),
            durable: number("raftDurable"),
            committed: number("raftCommitted"),
            applied: number("raftApplied"),
            begins: number("commitLogMinOffset"),
            applied_end: number("commitLogMaxOffset"),
            rss_bytes: number("procRssBytes"),
            fds: number("procFds"),
            threads: number("procThreads"),
        }
    }
}

/// An event in the history of one node.
#[derive(Clone, Debug)]
pub enum Step {
    /// A new process started, as shown by [`What::Boot`] or by a new `bootTimestamp`.
    Restart {
        t: u64,
    },
    View(Box<View>),
    /// The node's data directory was wiped or replaced.
    Wiped,
    /// A log that was read offline from the stopped node. `at` is the index of that event in the
    /// history.
    Dump {
        t: u64,
        at: usize,
    },
}

/// The steps of each node, by node name.
#[derive(Debug, Default)]
pub struct Nodes<'a> {
    pub steps: BTreeMap<&'a str, Vec<Step>>,
}

/// The processes of one node seen so far.
#[derive(Default)]
struct Processes<'a> {
    stamps: BTreeSet<&'a str>,
    last: Option<&'a str>,
    /// True if a process start was recorded and the new process has not been observed yet.
    booted: bool,
}

impl<'a> Nodes<'a> {
    pub fn build(events: &'a [Event]) -> Nodes<'a> {
        let mut nodes = Nodes::default();
        let mut processes: BTreeMap<&str, Processes<'_>> = BTreeMap::new();
        for (at, event) in events.iter().enumerate() {
            let t = event.t;
            match &event.what {
                What::Boot { node } => {
                    processes.entry(node).or_default().booted = true;
                    nodes.push(node, Step::Restart { t });
                }
                What::Obs { node, table } => {
                    let processes = processes.entry(node).or_default();
                    nodes.view(node, t, table, processes);
                }
                What::Dump { node, .. } => nodes.push(node, Step::Dump { t, at }),
                What::Start {
                    fault,
                    args,
                    result,
                } if fault == WIPE && *result != FaultResult::Skipped => {
                    if let Some(node) = args.get(NODE) {
                        nodes.push(node, Step::Wiped);
                    }
                }
                _ => {}
            }
        }
        nodes
    }

    fn view(
        &mut self,
        node: &'a str,
        t: u64,
        table: &'a BTreeMap<String, String>,
        processes: &mut Processes<'a>,
    ) {
        if let Some(stamp) = table.get("bootTimestamp") {
            let stamp = stamp.as_str();
            let new = processes.stamps.insert(stamp);
            if !new && (processes.last != Some(stamp) || processes.booted) {
                // This is a late response from a process that has already exited.
                return;
            }
            let first = processes.last.replace(stamp).is_none();
            if new && !first && !std::mem::take(&mut processes.booted) {
                self.push(node, Step::Restart { t });
            }
            processes.booted = false;
        }
        self.push(node, Step::View(Box::new(View::of(t, table))));
    }

    fn push(&mut self, node: &'a str, step: Step) {
        self.steps.entry(node).or_default().push(step);
    }

    /// Returns all observations, grouped by node.
    pub fn views(&self) -> impl Iterator<Item = (&'a str, &View)> {
        self.steps.iter().flat_map(|(node, steps)| {
            steps.iter().filter_map(|step| match step {
                Step::View(view) => Some((*node, &**view)),
                _ => None,
            })
        })
    }

    /// Returns all observations in time order.
    pub fn in_time(&self) -> Vec<(&'a str, &View)> {
        let mut views: Vec<_> = self.views().collect();
        views.sort_by_key(|(_, view)| view.t);
        views
    }

    /// Returns the nodes whose last observation shows them as learners. Earlier observations do not
    /// count, because every node is a learner before the first membership entry.
    pub fn learners(&self) -> BTreeSet<&'a str> {
        let mut learners = BTreeSet::new();
        for (node, view) in self.views().filter(|(_, view)| view.term.is_some()) {
            if view.learner {
                learners.insert(node);
            } else {
                learners.remove(node);
            }
        }
        learners
    }

    /// Returns the number of replicas that a leader lists, but that the history does not contain.
    pub fn unobserved(&self) -> usize {
        let members = self.views().map(|(_, view)| view.replicas + 1).max();
        members.unwrap_or(0).saturating_sub(self.steps.len())
    }

    /// Returns the number of voters.
    pub fn voters(&self) -> usize {
        self.steps.len() - self.learners().len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn obs(t: u64, stamp: &str) -> Event {
        let table = BTreeMap::from([
            ("bootTimestamp".to_owned(), stamp.to_owned()),
            ("raftTerm".to_owned(), "3".to_owned()),
            ("raftCommitted".to_owned(), String::new()),
        ]);
        let node = "n0".to_owned();
        event(t, What::Obs { node, table })
    }

    fn event(t: u64, what: What) -> Event {
        let a = "adm".to_owned();
        Event { t, a, op: t, what }
    }

    fn kinds(events: &[Event]) -> String {
        let nodes = Nodes::build(events);
        let steps = nodes.steps["n0"].iter();
        steps
            .map(|step| match step {
                Step::Restart { .. } => 'L',
                Step::View(_) => 'v',
                Step::Wiped => 'w',
                Step::Dump { .. } => 'd',
            })
            .collect()
    }

    #[test]
    fn restarts_are_detected_by_boot_events_and_by_timestamps() {
        let node = || "n0".to_owned();
        let boot = |t| event(t, What::Boot { node: node() });
        assert_eq!(kinds(&[obs(1, "a"), obs(2, "a"), obs(3, "b")]), "vvLv");
        let recorded = [boot(1), obs(2, "a"), boot(3), obs(4, "b"), obs(5, "b")];
        assert_eq!(kinds(&recorded), "LvLvv");
        let late = [boot(1), obs(2, "a"), boot(3), obs(4, "a"), obs(5, "b")];
        assert_eq!(
            kinds(&late),
            "LvLv",
            "a late response from the first process"
        );
    }

    #[test]
    fn a_replica_that_only_the_leader_lists_is_unobserved() {
        for (replicas, expected) in [("", 0), ("n0:7:9;", 0), ("n0:7:9;n2:7:9;", 1)] {
            let node = "n1".to_owned();
            let table = BTreeMap::from([("raftReplicas".to_owned(), replicas.to_owned())]);
            let events = [obs(1, "a"), event(2, What::Obs { node, table })];
            assert_eq!(Nodes::build(&events).unobserved(), expected, "{replicas}");
        }
    }

    #[test]
    fn an_empty_value_is_none() {
        let events = [obs(1, "a")];
        let nodes = Nodes::build(&events);
        let (_, view) = nodes.views().next().unwrap();
        assert_eq!((view.term, view.committed), (Some(3), None));
    }
}

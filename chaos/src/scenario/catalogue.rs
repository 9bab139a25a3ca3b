//! The scenario catalogue, parsed from `chaos/scenarios.tsv`. `dispatch` maps its names to code.

use clap::ValueEnum;
use quorumlog_drills::checker::Floor;

use crate::doctor::Facility;

/// The description of a scenario.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The name used on the command line.
    pub name: &'static str,
    /// Ids of the faults that the scenario covers, from the fault catalogue in `chaos/README.md`.
    pub rows: Vec<&'static str>,
    /// Required facilities. If they include namespaces, each node gets its own. Otherwise the nodes
    /// run on loopback.
    pub needs: Vec<Facility>,
    /// Number of nodes in the scenario's cluster.
    pub nodes: usize,
    /// Minimum numbers of operations and faults that make a run conclusive.
    pub floor: Floor,
    /// The checked property, in one sentence.
    pub about: &'static str,
}

/// Returns all scenarios, in catalogue order.
pub fn all() -> Vec<Scenario> {
    let lines = include_str!("../../scenarios.tsv").lines();
    let scenarios = lines.filter(|line| !line.starts_with('#'));
    scenarios.map(scenario).collect()
}

/// Returns the scenario with this name.
pub fn find(name: &str) -> Option<Scenario> {
    all().into_iter().find(|scenario| scenario.name == name)
}

fn scenario(line: &'static str) -> Scenario {
    let fields: Vec<&str> = line.split('\t').collect();
    let [name, rows, needs, numbers @ .., about] = &fields[..] else {
        panic!("too few fields: {line}");
    };
    let numbers: Vec<usize> = numbers.iter().flat_map(|text| text.parse()).collect();
    let [nodes, acknowledged, faults, leader_changes, refused] = numbers[..] else {
        panic!("expected five numbers: {line}");
    };
    let needs = needs.split(' ').filter(|name| *name != "-");
    let facility = |name| Facility::from_str(name, false).expect("a facility");
    Scenario {
        name,
        rows: rows.split(' ').collect(),
        needs: needs.map(facility).collect(),
        nodes,
        floor: Floor {
            acknowledged,
            faults,
            leader_changes,
            refused,
            observations: 1,
            last_drains: 1,
            dumps: nodes,
            ..Floor::default()
        },
        about,
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn names_are_unique_and_every_scenario_has_code_fault_ids_and_a_property() {
        let all = all();
        let names: BTreeSet<_> = all.iter().map(|each| each.name).collect();
        assert_eq!(names.len(), all.len());
        let code = include_str!("dispatch.rs");
        let named = |line: &str| {
            Some(
                line.trim()
                    .strip_prefix('"')?
                    .split_once("\" =>")?
                    .0
                    .to_owned(),
            )
        };
        let done: Vec<String> = code.lines().filter_map(named).collect();
        assert_eq!(done, all.iter().map(|each| each.name).collect::<Vec<_>>());
        for scenario in all {
            assert!(!scenario.rows.is_empty(), "{}", scenario.name);
            assert!(scenario.about.len() > 20, "{}", scenario.name);
        }
    }
}

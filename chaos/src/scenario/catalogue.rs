//! The catalogue of scenarios: `chaos/scenarios.tsv` says what each is and states its property; here is which code
//! does it.

use clap::ValueEnum;

use crate::checker::Floor;
use crate::cluster::doctor::Facility;

/// How often a scenario is run: each tier has the scenarios of the ones before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
pub enum Tier {
    /// Part of `cargo test`: seconds.
    Smoke,
    /// Before every merge: ten minutes.
    Ci,
    /// An hour.
    Nightly,
    /// Every row.
    Release,
}

/// One scenario.
#[derive(Clone, Debug)]
pub struct Scenario {
    pub name: &'static str,
    /// Rows of the fault catalogue that it covers.
    pub rows: Vec<&'static str>,
    /// The smallest tier that it is part of.
    pub tier: Tier,
    /// What it cannot run without. With namespaces each node has a network of its own, else all are on loopback.
    pub needs: Vec<Facility>,
    pub nodes: usize,
    /// A run below this proves nothing.
    pub floor: Floor,
    /// The property it states, one sentence.
    pub about: &'static str,
}

/// All scenarios, in the order of the catalogue.
pub fn all() -> Vec<Scenario> {
    let lines = include_str!("../../scenarios.tsv").lines();
    let scenarios = lines.filter(|line| !line.starts_with('#'));
    scenarios.map(scenario).collect()
}

/// The scenario of this name.
pub fn find(name: &str) -> Option<Scenario> {
    all().into_iter().find(|scenario| scenario.name == name)
}

fn scenario(line: &'static str) -> Scenario {
    let fields: Vec<&str> = line.split('\t').collect();
    let [name, rows, tier, needs, numbers @ .., about] = &fields[..] else {
        panic!("too few fields: {line}");
    };
    let numbers: Vec<usize> = numbers.iter().flat_map(|text| text.parse()).collect();
    let [nodes, acknowledged, faults, leader_changes, refused] = numbers[..] else {
        panic!("five numbers are wanted: {line}");
    };
    let needs = needs.split(' ').filter(|name| *name != "-");
    let facility = |name| Facility::from_str(name, false).expect("a facility");
    Scenario {
        name,
        rows: rows.split(' ').collect(),
        tier: Tier::from_str(tier, false).expect("a tier"),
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
    fn names_are_unique_and_every_scenario_has_its_code_its_rows_and_its_property() {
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

    #[test]
    fn every_row_of_the_fault_catalogue_that_had_a_scenario_has_one() {
        let rows: BTreeSet<String> = all()
            .iter()
            .flat_map(|scenario| &scenario.rows)
            .map(|row| (*row).to_owned())
            .collect();
        // Row C3 is the simulation's, O7 the soak's; chaos/README.md has them all.
        let families = [
            ("P", 13),
            ("N", 14),
            ("D", 25),
            ("C", 4),
            ("R", 10),
            ("K", 7),
            ("O", 10),
        ];
        let numbered = |(family, last): (&str, u32)| {
            let rows = (1..=last).map(|row| format!("{family}{row}"));
            rows.collect::<Vec<_>>()
        };
        let mut wanted: BTreeSet<String> = families.into_iter().flat_map(numbered).collect();
        wanted.remove("C3");
        wanted.remove("O7");
        assert_eq!(rows, wanted);
    }
}

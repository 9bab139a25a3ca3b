//! Checks on the deliberate bugs ("sabotages") that the mutation tests use.
//!
//! A build without the `sabotage` feature ignores the environment variable and contains none of the
//! names. Each sabotage of the registry has a check in the table of mutation tests.

use std::path::Path;
use std::process::{Command, Output};

use quorumlog_chaos::scenario;

use super::worlds;
use crate::architecture::sources;
use crate::common::prelude::*;

/// Source of the registry, which defines all sabotage names.
const REGISTRY: &str = include_str!("../../../raft/runtime/src/sabotage.rs");
/// Table of the check that detects each sabotage.
const TABLE: &str = include_str!("../../../chaos/mutation-tests.tsv");
/// Patch that adds sabotages to dependencies.
const PATCH: &str = include_str!("../../../chaos/mutation-tests.patch");
const VARIABLE: &str = "QUORUMLOG_SABOTAGE";

/// Names of all sabotages, from lines like `AckBeforeSync = "ack-before-sync";`.
fn names() -> Vec<&'static str> {
    let (_, list) = REGISTRY.split_once("\nregistry! {").expect("the list");
    let (list, _) = list.split_once("\n}").expect("its end");
    let lines = list.lines().map(str::trim);
    lines
        .filter_map(|line| line.split_once(" = \"")?.1.strip_suffix("\";"))
        .collect()
}

fn version(sabotage: Option<&str>) -> Output {
    let mut command = Command::new(PROGRAM);
    command.arg("--version").env_remove(VARIABLE);
    if let Some(name) = sabotage {
        command.env(VARIABLE, name);
    }
    command.output().expect("the program runs")
}

#[test]
fn the_registry_can_be_parsed() {
    let names = names();
    assert!(names.len() >= 20, "{names:?}");
    assert!(names.contains(&"ack-before-sync"), "{names:?}");
}

/// Cells of each row of the table.
fn rows() -> Vec<Vec<&'static str>> {
    let lines = TABLE.lines().filter(|line| !line.starts_with('#'));
    lines.map(|line| line.split('\t').collect()).collect()
}

#[test]
fn the_table_has_exactly_one_row_per_sabotage() {
    let mut listed: Vec<&str> = rows().iter().map(|cells| cells[0]).collect();
    let mut names = names();
    listed.sort_unstable();
    names.sort_unstable();
    assert_eq!(listed, names);
}

/// Returns the text of all Rust files of the workspace.
fn all_sources() -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let folders = ["src", "raft", "chaos", "tests"].into_iter();
    let files = folders.flat_map(|folder| sources::read(&root.join(folder)));
    files.map(|(_, text)| text).collect()
}

/// Only `chaos/mutation-tests` shows that the check detects the sabotage.
#[test]
fn every_row_of_the_table_names_an_existing_check() {
    let sources = all_sources();
    for cells in rows() {
        let [name, _, kind, check, allowed, needed, complaint] = cells[..] else {
            panic!("seven cells, separated by tabs: {cells:?}");
        };
        let exists = match kind {
            "sim" => worlds().iter().any(|world| world == check),
            "scenario" => scenario::find(check).is_some(),
            "test" => {
                let function = check.rsplit([':', '/']).next().expect(name);
                sources.contains(&format!("fn {function}("))
            }
            _ => false,
        };
        assert!(exists, "{name}: there is no {kind} {check}");
        let allowed: u32 = allowed.parse().expect(name);
        let needed = needed.parse().unwrap_or(allowed); // "?": not measured
        assert!(1 <= needed && needed <= allowed, "{name}");
        assert!(!complaint.is_empty(), "{name}");
    }
}

#[test]
fn the_sabotages_of_dependencies_are_in_the_registry() {
    let asked = PATCH.lines().filter(|line| line.starts_with('+'));
    let asked: Vec<&str> = asked
        .filter_map(|line| line.split_once("sabotaged(\"")?.1.split('"').next())
        .collect();
    assert!(!asked.is_empty());
    for name in asked {
        assert!(names().contains(&name), "{name}");
    }
}

#[cfg(not(feature = "sabotage"))]
#[test]
fn the_variable_changes_nothing() {
    let plain = version(None);
    assert!(plain.status.success());
    let (number, profile) = (env!("CARGO_PKG_VERSION"), quorumlog_config::PROFILE);
    let expected = format!("quorumlog {number} ({profile} profile");
    assert!(plain.stdout.starts_with(expected.as_bytes()), "{plain:?}");
    for name in ["ack-before-sync", "no such sabotage"] {
        let output = version(Some(name));
        assert_eq!(output, plain, "{name}");
        assert!(output.stderr.is_empty(), "{name}");
    }
}

#[cfg(not(feature = "sabotage"))]
#[test]
fn neither_the_variable_nor_a_name_is_in_the_program() {
    let program = std::fs::read(PROGRAM).expect("the program can be read");
    let contains = |text: &str| memchr::memmem::find(&program, text.as_bytes()).is_some();
    assert!(contains("storePathRootDir"), "not the program");
    for text in names().into_iter().chain([VARIABLE, "SABOTAGED by"]) {
        assert!(!contains(text), "{text} is in the program");
    }
}

#[cfg(feature = "sabotage")]
#[test]
fn a_sabotage_build_identifies_itself_and_rejects_unknown_names() {
    let plain = version(None);
    assert!(String::from_utf8_lossy(&plain.stdout).contains("never for use"));
    assert!(plain.stderr.is_empty());
    for name in names() {
        let output = version(Some(name));
        assert!(output.status.success(), "{name}");
        let warning = String::from_utf8_lossy(&output.stderr);
        assert!(warning.contains("SABOTAGED"), "{name}: {warning}");
        assert!(warning.contains(name), "{name}: {warning}");
    }
    let unknown = version(Some("no such sabotage"));
    assert!(!unknown.status.success());
    assert!(unknown.stdout.is_empty());
}

//! Checks that `.ci/suites.tsv` runs every suite of the project exactly once.
//! `tests/test_rows.py` does so for the suites outside Rust, and `.ci/run` for the ignored tests.

mod limits;
mod sabotage;

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;

use clap::ValueEnum;
use quorumlog_chaos::scenario;
use quorumlog_sim::sweep::World;

static TABLE: LazyLock<String> = LazyLock::new(|| read(".ci/suites.tsv"));
/// Kinds of rows that run the scenario with the row's name.
const SCENARIO_KINDS: [&str; 2] = ["scenario", "upgrade"];

/// A row of the table.
struct Row {
    name: &'static str,
    when: &'static str,
    kind: &'static str,
    /// The arguments, split at spaces. Quotes are not interpreted.
    words: Vec<&'static str>,
}

/// Reads a file of the repository. Unlike `include_str!`, an edit of the file causes no build.
fn read(file: &str) -> String {
    std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(file)).expect(file)
}

fn rows() -> impl Iterator<Item = Row> {
    let is_row = |line: &&str| !line.is_empty() && !line.starts_with('#');
    TABLE.lines().filter(is_row).map(|line| {
        let cells: Vec<&str> = line.split('\t').collect();
        let (name, when, kind, arguments) = match cells[..] {
            [name, when, kind] => (name, when, kind, ""),
            [name, when, kind, arguments] => (name, when, kind, arguments),
            _ => panic!("expected three or four cells, separated by tabs: {line}"),
        };
        let words = arguments.split_whitespace().collect();
        Row {
            name,
            when: when.trim_end_matches(" alone"),
            kind,
            words,
        }
    })
}

fn rows_of(kind: &str) -> impl Iterator<Item = Row> {
    rows().filter(move |row| row.kind == kind)
}

/// Returns the text between the first `start` and the following `end`.
fn section<'a>(text: &'a str, start: &str, end: &str) -> &'a str {
    let (_, rest) = text.split_once(start).expect(start);
    rest.split_once(end).expect(end).0
}

/// Returns the number of the line `NAME=NUMBER` in a file.
fn setting(file: &str, name: &str) -> u64 {
    let text = read(file);
    let value = section(&text, &format!("\n{name}="), "\n");
    value.parse().expect(name)
}

/// Fails unless `listed` contains each of the `existing` names exactly once, and no other name.
#[track_caller]
fn assert_listed_once(existing: &[impl AsRef<str>], listed: &[&str]) {
    let existing: BTreeSet<&str> = existing.iter().map(AsRef::as_ref).collect();
    let names = existing.iter().chain(listed);
    let problems: BTreeSet<String> = names
        .filter_map(|name| {
            let count = listed.iter().filter(|other| *other == name).count();
            match (existing.contains(name), count) {
                (true, 1) => None,
                (true, _) => Some(format!("{name} has {count} rows")),
                (false, _) => Some(format!("{name} does not exist")),
            }
        })
        .collect();
    assert!(problems.is_empty(), "fix .ci/suites.tsv: {problems:#?}");
}

/// Returns the names of the tests in this executable that the options select.
fn integration_tests(options: &[&str]) -> Vec<String> {
    let mut command = Command::new(std::env::current_exe().expect("this executable"));
    let output = command.arg("--list").args(options).output();
    let output = output.expect("this executable runs");
    assert!(output.status.success(), "{output:?}");
    let text = String::from_utf8(output.stdout).expect("text");
    let names = text.lines().filter_map(|line| line.strip_suffix(": test"));
    names.map(str::to_owned).collect()
}

/// Returns the simulation's worlds, named as on its command line.
fn worlds() -> Vec<String> {
    let variants = World::value_variants().iter();
    let values = variants.filter_map(World::to_possible_value);
    values.map(|value| value.get_name().to_owned()).collect()
}

#[test]
fn rows_have_unique_names_and_kinds_that_the_runner_knows() {
    let runner = read(".ci/run");
    let cases = section(&runner, "case ${kind[$1]} in", "*)").lines();
    let patterns = cases.filter_map(|line| Some(line.split_once(')')?.0.trim()));
    let kinds: Vec<&str> = patterns.flat_map(|text| text.split(" | ")).collect();
    let mut names = BTreeSet::new();
    for Row {
        name, kind, words, ..
    } in rows()
    {
        assert!(
            SCENARIO_KINDS.contains(&kind) || !words.is_empty(),
            "{name} runs nothing"
        );
        assert!(names.insert(name), "two rows have the name {name}");
        assert!(kinds.contains(&kind), "{name} has an unknown kind");
    }
}

#[test]
fn the_gate_has_the_tests_and_the_essential_faults_on_real_processes() {
    let required = "format lints tests leader-isolated power-cut-all fsyncgate clients-java-5 \
                    pipelined-faults clients-leader-kill no-test-features drill runbook \
                    harness scripts ignored-tests-have-rows";
    let gate: Vec<&str> = (rows().filter(|row| row.when == "gate"))
        .map(|row| row.name)
        .collect();
    for name in required.split(' ') {
        assert!(gate.contains(&name), "{name} is not in the gate");
    }
    assert!(rows_of("sweep").all(|row| row.when == "gate"));
}

#[test]
fn every_script_and_test_mode_has_a_row() {
    let commands = rows().filter(|row| ["lint", "shell"].contains(&row.kind));
    let words: Vec<&str> = commands.flat_map(|row| row.words).collect();
    let required = "chaos/mutation-tests conf/packaging/package tests/ops/packages \
                    chaos/interruption-test TEST_DETERMINISM=1 TEST_CLOCK=real .ci/dependencies";
    for word in required.split(' ') {
        assert!(words.contains(&word), "no row runs {word}");
    }
}

#[test]
fn the_rotation_reaches_every_slot_and_never_repeats_a_seed() {
    let rotating = rows().filter(|row| !["gate", "release"].contains(&row.when));
    let slots: BTreeSet<u64> = rotating
        .map(|row| row.when.parse().expect(row.name))
        .collect();
    let consecutive: BTreeSet<u64> = (1..=slots.len() as u64).collect();
    assert_eq!(slots, consecutive, "the rotation ends at the first gap");
    assert_eq!(slots.len(), 10, "every row runs once in ten submissions");
    let slot = setting(".ci/rotation", "slot");
    assert!(slots.contains(&slot), "there is no slot {slot}");
    assert!(setting(".ci/rotation", "seed") > 0);
    for row in rows_of("sweep") {
        let count: u64 = row.words[1].parse().expect(row.name);
        let allowed = 1..=setting(".ci/run", "seed_step");
        assert!(allowed.contains(&count), "{}", row.name);
    }
}

#[test]
fn every_scenario_has_one_row() {
    let names: Vec<&str> = scenario::all().iter().map(|each| each.name).collect();
    let rows = rows().filter(|row| SCENARIO_KINDS.contains(&row.kind));
    let listed: Vec<&str> = rows.map(|row| row.name).collect();
    assert_listed_once(&names, &listed);
}

#[test]
fn every_module_in_a_shell_command_has_tests_that_are_not_ignored() {
    let words = rows_of("shell").flat_map(|row| row.words);
    for filter in words.filter(|word| word.contains("::")) {
        let all = integration_tests(&[filter]);
        let ignored = integration_tests(&[filter, "--ignored"]);
        assert!(all.len() > ignored.len(), "{filter} runs no test");
    }
}

#[test]
fn every_simulated_world_has_one_sweep_and_failed_seeds_are_in_the_gate() {
    let worlds = worlds();
    let listed: Vec<&str> = rows_of("sweep").map(|row| row.words[0]).collect();
    assert_listed_once(&worlds, &listed);
    for row in rows_of("seeds") {
        assert_eq!(row.when, "gate", "{}", row.name);
        assert!(row.words.len() > 1, "{} has no seed", row.name);
    }
}

#[test]
fn every_fuzz_target_has_one_row() {
    let lines = section(include_str!("../fuzz/main.rs"), "\nconst TARGETS", "\n];").lines();
    let targets: Vec<&str> = lines.filter_map(|line| line.split('"').nth(1)).collect();
    // The first argument is the duration.
    let listed = rows_of("fuzz").flat_map(|row| row.words.into_iter().skip(1));
    assert_listed_once(&targets, &listed.collect::<Vec<_>>());
}

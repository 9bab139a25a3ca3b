//! Enforces the rules of `docs/internals/architecture.md` that the compiler does not check.

mod rules;
pub mod sources;
mod tests;

use std::path::Path;
use std::sync::OnceLock;

use self::rules::Violations;
use self::sources::Sources;

const BROKER: &str = "src/broker/src";
const CLI: &str = "src/cli";

/// Source folders of the workspace's crates that have several modules.
const CRATES: [&str; 14] = [
    "raft/runtime/src",
    "raft/src",
    "src/protocol/src",
    "src/api/src",
    "src/limits/src",
    "src/config/src",
    "src/client/src",
    "src/store/src",
    BROKER,
    "src/migration/src",
    CLI,
    "chaos/src",
    "chaos/drills/src",
    "chaos/sim/src",
];

/// Parses one of the [`CRATES`], once for all tests.
fn parse(folder: &str) -> &'static Sources {
    static PARSED: [OnceLock<Sources>; CRATES.len()] = [const { OnceLock::new() }; CRATES.len()];
    let at = CRATES.iter().position(|name| *name == folder);
    PARSED[at.expect("a crate")].get_or_init(|| {
        let files = sources::read(&Path::new(env!("CARGO_MANIFEST_DIR")).join(folder));
        assert!(!files.is_empty(), "{folder} has no Rust files");
        Sources::parse(&files)
    })
}

/// Applies a rule to each folder, and fails with all violations.
#[track_caller]
fn check(folders: &[&str], rule: impl Fn(&str) -> Violations) {
    let mut lines = Vec::new();
    for folder in folders {
        let found = rule(folder);
        lines.extend(found.iter().map(|line| format!("{folder}: {line}")));
    }
    assert!(lines.is_empty(), "\n{}", lines.join("\n"));
}

#[test]
fn no_files_or_folders_form_an_import_cycle() {
    let imports = parse(BROKER).imports();
    let internal = imports.iter().filter(|import| import.to.is_some()).count();
    assert!(internal > 500, "only {internal} imports were resolved");
    check(&CRATES, |folder| rules::import_cycles(parse(folder)));
}

#[test]
fn only_the_drill_and_cluster_commands_import_the_drills() {
    check(&[CLI], |folder| {
        rules::harness_imports(parse(folder), &["drill", "cluster"])
    });
}

#[test]
fn the_admin_and_deployment_commands_use_only_the_client() {
    let found =
        |joins| rules::server_in_tools(parse(CLI), &["admin", "deployment", "client"], joins);
    // This module gives the moves the rules of the import.
    check(&[CLI], |_| found(&["admin::broker_group::procedure"]));
    assert_eq!(found(&[]).len(), 1);
}

#[test]
fn data_plane_handlers_do_not_depend_on_remoting() {
    check(&[BROKER], |folder| {
        rules::remoting_in_data_plane(parse(folder))
    });
}

#[test]
fn no_feature_can_reach_the_fields_of_another() {
    let features = "clients naming pending retention produce pull pop admin status placement";
    let features: Vec<_> = features.split(' ').collect();
    check(&[BROKER], |folder| {
        rules::feature_fields(parse(folder), &features)
    });
}

//! Enforces the structure of the source tree, as `docs/internals/architecture.md` describes it.

mod rules;
pub mod sources;
mod tests;

use std::path::Path;
use std::sync::OnceLock;

use self::rules::Violations;
use self::sources::{Files, Sources};

/// Source folders of the workspace's crates.
const CRATES: [&str; 6] = [
    "src",
    "src/cli",
    "raft/src",
    "chaos/src",
    "chaos/drills/src",
    "chaos/sim/src",
];

/// The folders of `src/broker`: the shared context, and then the features.
const BROKER: &str =
    "context clients naming pending retention produce pull pop admin status placement";

/// Layers of `src/` and of its large folders. A layer may import only the layers before it.
const LAYERS: [(&[&str], &str); 3] = [
    (
        &[],
        "protocol access api limits config tls client store cluster broker server import \
         migration node",
    ),
    (&["store"], "index format state persist read salvage"),
    (&["broker"], BROKER),
];

fn files(folder: &str) -> Files {
    let mut files = sources::read(&Path::new(env!("CARGO_MANIFEST_DIR")).join(folder));
    if folder == "src" {
        // The command line and the build script are crates of their own.
        files.retain(|name, _| !name.starts_with("cli/") && name != "build.rs");
    }
    assert!(!files.is_empty(), "{folder} has no Rust files");
    files
}

/// Parses one of the [`CRATES`], once for all tests.
fn parse(folder: &str) -> &'static Sources {
    static PARSED: [OnceLock<Sources>; CRATES.len()] = [const { OnceLock::new() }; CRATES.len()];
    let at = CRATES.iter().position(|name| *name == folder);
    PARSED[at.expect("a crate")].get_or_init(|| Sources::parse(&files(folder)))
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
fn layers_import_only_lower_layers() {
    check(&["src"], |folder| {
        let sources = parse(folder);
        let imports = sources.imports();
        let internal = imports.iter().filter(|import| import.to.is_some()).count();
        assert!(internal > 500, "only {internal} imports were resolved");
        let layers = LAYERS.iter().flat_map(|(parent, order)| {
            rules::layer_order(sources, parent, &Vec::from_iter(order.split(' ')))
        });
        layers.collect()
    });
}

#[test]
fn no_files_or_folders_form_an_import_cycle() {
    check(&CRATES, |folder| rules::import_cycles(parse(folder)));
}

#[test]
fn only_the_drill_and_cluster_commands_import_the_harness() {
    check(&["src", "raft/src"], |folder| {
        rules::harness_imports(parse(folder), &[])
    });
    check(&["src/cli"], |folder| {
        rules::harness_imports(parse(folder), &["drill", "cluster"])
    });
}

#[test]
fn data_plane_handlers_do_not_depend_on_remoting() {
    check(&["src"], |folder| {
        rules::remoting_in_data_plane(parse(folder))
    });
}

#[test]
fn no_feature_can_reach_the_fields_of_another() {
    let features: Vec<_> = BROKER.split(' ').skip(1).collect();
    check(&["src"], |src| rules::feature_fields(parse(src), &features));
}

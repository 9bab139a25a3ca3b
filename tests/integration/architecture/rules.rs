//! The structural rules. Each function returns one line per violation.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::sources::{EXTERNAL, Import, Segments, Sources, module_of};

/// Violations of a rule, sorted and without duplicates.
pub type Violations = BTreeSet<String>;

/// Modules that must work for every transport.
const DATA_PLANE: [&str; 7] = [
    "handlers::context",
    "handlers::clients",
    "handlers::pending",
    "handlers::retention",
    "handlers::produce",
    "handlers::pull",
    "handlers::pop",
];

/// Modules that belong to the remoting transport.
const REMOTING: [&str; 3] = [
    "extern::quorumlog_protocol::frame",
    "extern::quorumlog_protocol::header",
    "extern::quorumlog_protocol::codes",
];

fn is_within(path: &[String], modules: &[&str]) -> bool {
    let path = format!("{}::", path.join("::"));
    (modules.iter()).any(|module| path.starts_with(&format!("{module}::")))
}

/// No import cycle exists among the members of any folder. The members are the folder's own module
/// file, its other files, and its subfolders, each taken as a whole. A cycle between files in
/// different folders is a cycle between members of their common ancestor.
///
/// A `pub use` is not an import: a path through it counts for the file that defines the item.
pub fn import_cycles(sources: &Sources) -> Violations {
    // For each member, the members that it imports, each with one path as an example.
    let mut graph: BTreeMap<Segments, BTreeMap<Segments, String>> = BTreeMap::new();
    for import in sources.imports() {
        let Some(to) = import
            .to
            .filter(|to| *to != import.from && !import.reexport)
        else {
            continue;
        };
        let shared = (import.from.iter().zip(&to))
            .take_while(|(a, b)| a == b)
            .count();
        let member = |module: &Segments| {
            let name = module.get(shared).map_or("self", String::as_str);
            [&module[..shared], &[name.to_owned()]].concat()
        };
        let example = format!(
            "{} imports {}",
            import.from.join("::"),
            import.path.join("::")
        );
        let edges = graph.entry(member(&import.from)).or_default();
        edges.entry(member(&to)).or_insert(example);
    }
    let shortest_cycle = |start: &Segments| {
        let mut seen = BTreeSet::new();
        let mut queue = VecDeque::from([(start, BTreeSet::new())]);
        while let Some((member, examples)) = queue.pop_front() {
            for (next, example) in graph.get(member).into_iter().flatten() {
                let mut examples = examples.clone();
                examples.insert(example.as_str());
                if next == start {
                    return Some(Vec::from_iter(examples).join("; "));
                }
                if seen.insert(next) {
                    queue.push_back((next, examples));
                }
            }
        }
        None
    };
    graph.keys().filter_map(shortest_cycle).collect()
}

/// Only the modules in `allowed` import the test harness.
pub fn harness_imports(sources: &Sources, allowed: &[&str]) -> Violations {
    let harness = format!("{EXTERNAL}::quorumlog_drills");
    let mut imports = sources.imports();
    imports.retain(|each| is_within(&each.path, &[&harness]) && !is_within(&each.from, allowed));
    let modules = imports.iter().map(|import| import.from.join("::"));
    modules
        .map(|module| format!("{module} imports quorumlog_drills"))
        .collect()
}

/// No module in `tools` imports the broker or builds a request by hand, except those in `joins`.
pub fn server_in_tools(sources: &Sources, tools: &[&str], joins: &[&str]) -> Violations {
    let inside = [
        "extern::quorumlog_broker",
        "extern::quorumlog_client::RawRequest",
    ];
    let mut imports = sources.imports();
    imports.retain(|each| is_within(&each.from, tools) && !is_within(&each.from, joins));
    imports.retain(|each| is_within(&each.path, &inside));
    let line = |each: &Import| {
        format!(
            "{} imports {}",
            each.from.join("::"),
            each.path[1..].join("::")
        )
    };
    imports.iter().map(line).collect()
}

/// No [`DATA_PLANE`] module imports a [`REMOTING`] module or reads the frame of a request.
pub fn remoting_in_data_plane(sources: &Sources) -> Violations {
    let mut found = Violations::new();
    for import in sources.imports() {
        if is_within(&import.from, &DATA_PLANE) && is_within(&import.path, &REMOTING) {
            let (from, module) = (import.from.join("::"), import.path[1..3].join("::"));
            found.insert(format!("{from} imports {module}"));
        }
    }
    for (module, field) in &sources.fields {
        if is_within(module, &DATA_PLANE) && field == "frame" {
            found.insert(format!("{} reads .frame", module.join("::")));
        }
    }
    found
}

/// Each of the broker's `features` declares its state in `state.rs`, with fields that are private
/// to its folder. The compiler then rejects every access from another feature.
pub fn feature_fields(sources: &Sources, features: &[&str]) -> Violations {
    let mut found = Violations::new();
    for feature in features {
        let state = module_of(&format!("handlers/{feature}/state.rs"));
        if !sources.modules.contains(&state) {
            found.insert(format!("{feature} has no state.rs"));
        }
        let open = sources.open_fields.iter().filter(|open| open.0 == state);
        found.extend(open.map(|(_, field)| format!("{feature} exposes .{field}")));
    }
    found
}

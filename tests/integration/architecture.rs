//! Keeps the structure of the source: modules import in one direction, and no two files import each other.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The modules of `src/`, each allowed to import those before it.
const ORDER: [&str; 9] = [
    "protocol", "config", "client", "store", "cluster", "broker", "server", "node", "cli",
];

/// The workspace's crates, by the folders of their sources.
const CRATES: [&str; 4] = ["src", "raft/src", "chaos/src", "chaos/sim/src"];

/// A source file: its module path within its crate, and the paths that it imports.
struct Source {
    file: PathBuf,
    module: Vec<String>,
    imports: BTreeSet<Vec<String>>,
}

fn rust_files(dir: &Path, found: &mut Vec<PathBuf>) {
    for entry in std::fs::read_dir(dir).expect("a folder of sources") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            rust_files(&path, found);
        } else if path.extension().is_some_and(|ending| ending == "rs") {
            found.push(path);
        }
    }
}

fn is_test(path: &Path) -> bool {
    path.components().any(|part| {
        let part = part.as_os_str().to_string_lossy();
        part == "tests" || part == "tests.rs" || part.ends_with("_tests.rs")
    })
}

fn module_of(root: &Path, file: &Path) -> Vec<String> {
    let inside = file.strip_prefix(root).expect("a file of the crate");
    let parts = inside.with_extension("");
    let parts = parts.iter().map(|part| part.to_string_lossy().into_owned());
    let mut module: Vec<String> = parts.collect();
    if module
        .last()
        .is_some_and(|last| ["mod", "lib", "main"].contains(&last.as_str()))
    {
        module.pop();
    }
    module
}

/// The text without comments and inline tests.
fn code_of(text: &str) -> String {
    let code = text.split("#[cfg(test)]\nmod ").next().unwrap_or(text);
    let lines = code
        .lines()
        .map(|line| line.split("//").next().unwrap_or(""));
    lines.collect::<Vec<_>>().join("\n")
}

/// Every path of a `use` tree: `a::{b, c::{D, E}}` has `a::b`, `a::c::D` and `a::c::E`.
fn expand(tree: &str, prefix: &[String], paths: &mut Vec<Vec<String>>) {
    let mut depth = 0;
    let mut start = 0;
    let ends = tree.char_indices().chain([(tree.len(), ',')]);
    for (at, character) in ends {
        match character {
            '{' => depth += 1,
            '}' => depth -= 1,
            ',' if depth == 0 => {
                let item = tree[start..at].trim();
                start = at + 1;
                if item.is_empty() {
                    continue;
                }
                let (names, group) = match item.split_once('{') {
                    Some((names, group)) => (names, Some(group.trim_end_matches('}'))),
                    None => (item, None),
                };
                let mut path = prefix.to_vec();
                let names = names.split(" as ").next().unwrap_or("").split("::");
                path.extend(names.map(|name| name.trim().to_string()));
                path.retain(|name| !name.is_empty());
                match group {
                    Some(group) => expand(group, &path, paths),
                    None => paths.push(path),
                }
            }
            _ => {}
        }
    }
}

/// Paths in expressions and types that begin with `crate` or `super`.
fn inline_paths(code: &str) -> Vec<Vec<String>> {
    let lines = code.lines().filter(|line| {
        !line
            .split(' ')
            .any(|word| word == "use" || word == "pub(in")
    });
    let words =
        lines.flat_map(|line| line.split(|c: char| !c.is_alphanumeric() && c != '_' && c != ':'));
    let paths = words.filter(|word| word.starts_with("crate::") || word.starts_with("super::"));
    paths
        .map(|path| path.split("::").map(str::to_string).collect())
        .collect()
}

/// Paths of `use` statements and inline ones, as they stand from the crate's root.
fn imports_of(code: &str, module: &[String], is_root: bool) -> BTreeSet<Vec<String>> {
    let mut paths = inline_paths(code);
    let mut rest = code;
    while let Some(at) = rest.find("use ") {
        let line = rest[..at].rsplit('\n').next().unwrap_or("").trim();
        rest = &rest[at + "use ".len()..];
        // A `pub use` is a table of contents.
        if line.is_empty() {
            let end = rest.find(';').unwrap_or(rest.len());
            expand(&rest[..end].replace('\n', " "), &[], &mut paths);
        }
    }
    let parent = &module[..module.len().saturating_sub(usize::from(!is_root))];
    let resolve = |path: Vec<String>| match path.first()?.as_str() {
        "crate" => Some(path[1..].to_vec()),
        "self" => Some([module, &path[1..]].concat()),
        "super" => {
            let ups = path.iter().take_while(|name| *name == "super").count();
            let base = parent.len().checked_sub(ups - 1)?;
            Some([&parent[..base], &path[ups..]].concat())
        }
        // A child module, or another crate, which is no module of this one.
        _ => Some([module, &path].concat()),
    };
    paths.into_iter().filter_map(resolve).collect()
}

fn sources(root: &Path) -> Vec<Source> {
    let mut files = Vec::new();
    rust_files(root, &mut files);
    files.retain(|file| !is_test(file));
    let read = |file: PathBuf| {
        let module = module_of(root, &file);
        let text = std::fs::read_to_string(&file).expect("a source file");
        Source {
            imports: imports_of(&code_of(&text), &module, module.is_empty()),
            module,
            file,
        }
    };
    files.into_iter().map(read).collect()
}

fn workspace() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

#[test]
fn a_path_without_a_use_counts_as_an_import() {
    let code = "pub use super::a::A;\nfn f(_: &super::serve::Args) { crate::broker::start(); }";
    let imports = imports_of(code, &["cli".into(), "node".into()], false);
    let imports: Vec<_> = imports.iter().map(|path| path.join("::")).collect();
    assert_eq!(imports, ["broker::start", "cli::serve::Args"]);
}

#[test]
fn modules_import_only_those_before_them() {
    let place = |name: &String| ORDER.iter().position(|known| known == name);
    let mut seen = 0;
    for source in sources(&workspace().join("src")) {
        let Some(own) = source.module.first() else {
            continue;
        };
        let own = place(own).unwrap_or_else(|| panic!("{own} has no place in the order"));
        for import in &source.imports {
            if let Some(imported) = import.first().and_then(place) {
                let (file, import) = (source.file.display(), import.join("::"));
                assert!(imported <= own, "{file} imports {import}");
                seen += 1;
            }
        }
    }
    assert!(seen > 500, "only {seen} imports were found");
}

#[test]
fn no_two_files_import_each_other() {
    let mut circles = Vec::new();
    for root in CRATES {
        let sources = sources(&workspace().join(root));
        let by_module: BTreeMap<&[String], &Path> = sources
            .iter()
            .map(|source| (&source.module[..], &*source.file))
            .collect();
        // The file of a path is that of its longest front that is a module.
        let file_of = |path: &[String]| {
            let fronts = (1..=path.len()).rev().map(|end| &path[..end]);
            fronts
                .filter_map(|front| by_module.get(front))
                .next()
                .copied()
        };
        let mut arrows = BTreeSet::new();
        for source in &sources {
            let imported = source.imports.iter().filter_map(|path| file_of(path));
            arrows.extend(imported.map(|to| (&*source.file, to)));
        }
        let mutual = |(from, to): &&(&Path, &Path)| from < to && arrows.contains(&(*to, *from));
        circles.extend(arrows.iter().filter(mutual).map(|(from, to)| {
            let (from, to) = (from.display(), to.display());
            format!("{from} and {to}")
        }));
        assert!(arrows.len() > 10, "{root}: only {} imports", arrows.len());
    }
    assert!(
        circles.is_empty(),
        "these import each other:\n{}",
        circles.join("\n")
    );
}

//! Finds the functions in the workspace's sources, without building their crates.
//!
//! The search reads lines and relies on rustfmt's layout. It therefore also finds the tests inside
//! a macro call, and accepts any attribute that declares a test.

use std::path::Path;

use crate::architecture::sources;

const FOLDERS: [&str; 4] = ["src", "raft", "chaos", "tests"];

/// A function in a source file.
pub struct Function {
    /// The file, relative to the root of the repository.
    pub file: String,
    /// The path within the crate. For a test, it is the name that the test harness prints.
    pub path: String,
    /// Whether the function has the attribute `#[ignore]`.
    pub is_ignored: bool,
}

/// Returns the functions of all files that contain `text`.
pub fn in_files_with(text: &str) -> Vec<Function> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut functions = Vec::new();
    for folder in FOLDERS {
        for (name, source) in sources::read(&root.join(folder)) {
            if source.contains(text) {
                let file = format!("{folder}/{name}");
                functions.extend(scan(&file, module_of(&root.join(&file)), &source));
            }
        }
    }
    functions
}

/// Returns the module path of a file. A file below no `lib.rs` or `main.rs` is a crate's root.
fn module_of(file: &Path) -> Vec<String> {
    let is_crate =
        |folder: &&Path| folder.join("lib.rs").exists() || folder.join("main.rs").exists();
    let Some(folder) = file.ancestors().find(is_crate) else {
        return Vec::new();
    };
    let relative = file.strip_prefix(folder).expect("an ancestor");
    sources::module_of(&relative.to_string_lossy())
}

fn scan(file: &str, mut modules: Vec<String>, source: &str) -> Vec<Function> {
    let (mut functions, mut is_ignored) = (Vec::new(), false);
    // The lines that will close the inline modules, with their indentation.
    let mut ends = Vec::new();
    for line in source.lines() {
        let text = line.trim_start();
        let is_qualifier = |word: &&str| word.starts_with("pub") || *word == "async";
        let words: Vec<&str> = text.split(' ').skip_while(is_qualifier).collect();
        match words[..] {
            ["mod", name, "{"] => {
                modules.push(name.to_owned());
                ends.push(line.replace(text, "}"));
            }
            ["}"] if ends.pop_if(|end| end == line).is_some() => {
                modules.pop();
            }
            ["fn", signature, ..] => {
                let name = signature.split(['(', '<']).next().unwrap_or(signature);
                let prefix: String = modules.iter().map(|name| format!("{name}::")).collect();
                functions.push(Function {
                    file: file.to_owned(),
                    path: prefix + name,
                    is_ignored: std::mem::take(&mut is_ignored),
                });
            }
            _ => is_ignored |= text.starts_with("#[ignore"),
        }
    }
    functions
}

#[test]
fn functions_are_found_with_their_modules_and_attributes() {
    let lines = [
        "mod tests {",
        "    #[ignore]",
        "    #[apply(simulated)]",
        "    async fn slow() {",
        "    }",
        "    pub fn fast<T>() {}",
        "}",
        "fn outer() {}",
    ];
    let functions = scan("a.rs", vec!["a".to_owned()], &lines.join("\n"));
    let found: Vec<_> = (functions.iter())
        .map(|function| (function.path.as_str(), function.is_ignored))
        .collect();
    let expected = [
        ("a::tests::slow", true),
        ("a::tests::fast", false),
        ("a::outer", false),
    ];
    assert_eq!(found, expected);
}

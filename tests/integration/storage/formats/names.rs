//! Compares the names and numbers in the source code with their recording.
//!
//! Header fields, JSON keys, message properties and file names have no type that the schema could
//! list. A change on both the writing and the reading side passes every test with a single version.
//! The scan therefore takes every string that is not prose, including some that are no format.

use std::collections::BTreeSet;
use std::path::Path;

use proc_macro2::TokenTree::{Group, Ident, Literal};
use proc_macro2::{TokenStream, TokenTree};
use quorumlog::protocol::codes::request;
use quorumlog_raft::env::recorded;

use super::schema::{content, definitions, is_block, is_punct, parse, text};
use crate::architecture::sources;

/// Path prefixes, and whether their files are scanned. The first match decides, and all other files
/// are scanned. The commands and the status page must use the names that the nodes use.
const SCOPE: [(&str, bool); 17] = [
    ("src/build.rs", false),
    ("raft/src/env/", false),
    ("raft/src/sabotage.rs", false),
    ("src/cli/", false),
    ("src/cluster/stats/metrics.rs", false),
    ("src/config/controller.rs", true),
    ("src/config/durability_settings.rs", true),
    ("src/config/live.rs", true),
    ("src/config/network/security_dir.rs", true),
    ("src/config/", false),
    ("src/import/", false),
    ("src/limits/", false),
    ("src/migration/", false),
    ("src/protocol/grpc/test_client.rs", false),
    ("src/protocol/sql", false),
    ("src/server/web/", false),
    ("src/store/test_level.rs", false),
];
/// Macros and methods whose arguments are only logged.
const LOGGING: &str = "trace debug info warn error panic unreachable expect assert assert_eq";
/// Methods that read a header field of a certain type.
const READERS: &str = "bool i32 i64 required_i32 required_i64 number";
/// The types of constants that are codes, flags or ids.
const CODE_TYPES: &str = "u8 u16 i32 Actions NodeId";

fn is_among(words: &str, token: &TokenTree) -> bool {
    matches!(token, Ident(found) if words.split(' ').any(|word| found == word))
}

/// Returns whether a token is a string with one word, or with placeholders in all its words.
fn is_name(token: &TokenTree) -> bool {
    let Literal(literal) = token else {
        return false;
    };
    let quoted = literal.to_string();
    let is_placeholder = |word: &str| word.contains('{') && !word.ends_with([':', ',']);
    quoted.ends_with(['"', '#']) && (!quoted.contains(' ') || quoted.split(' ').all(is_placeholder))
}

/// Returns whether `NAME: Type = value` defines a name, a code or the text of a marker file.
fn is_frozen(constant: &[TokenTree]) -> bool {
    let Some(at) = constant.iter().position(|token| is_punct(token, '=')) else {
        return false;
    };
    let (name, (head, value)) = (constant[0].to_string(), constant.split_at(at));
    let is_code = head.iter().any(|token| is_among(CODE_TYPES, token));
    (is_code && !name.ends_with("_MAX"))
        || name.ends_with("_SHIFT")
        || name.ends_with("TEXT")
        || value.iter().any(is_name)
}

/// Returns the length of the item, field or statement at the start of `tokens`, without its end.
fn item_length(tokens: &[TokenTree]) -> usize {
    let is_end =
        |token: &TokenTree| is_punct(token, ';') || is_punct(token, ',') || is_block(token);
    tokens.iter().position(is_end).unwrap_or(tokens.len())
}

/// Adds the names at the start of `tokens` to `found`. Returns the number of tokens to skip.
fn step(tokens: &[TokenTree], found: &mut BTreeSet<String>) -> usize {
    let mut take = |count: usize| {
        found.insert(Vec::from_iter(text(&tokens[..count]).split_whitespace()).join(" "));
        count
    };
    match tokens {
        [first, Group(_), ..] if is_punct(first, '#') => match text(&content(tokens)).as_str() {
            "cfg(test)" | "cfg(feature = \"testing\")" => item_length(tokens) + 1,
            _ => 2,
        },
        [first, bang, Group(_), ..] if is_punct(bang, '!') => match first {
            _ if is_punct(first, '#') || is_among(LOGGING, first) => 3,
            _ if is_among("json", first) && content(tokens).iter().any(is_block) => take(3),
            _ => step(&tokens[..1], found),
        },
        [dot, method, Group(_), ..] if is_punct(dot, '.') => match method {
            _ if is_among("expect", method) => 3,
            _ if is_among(READERS, method) && !content(tokens).is_empty() => take(3),
            _ => 1,
        },
        [first, ..] if is_among("const", first) && is_frozen(&tokens[1..item_length(tokens)]) => {
            take(item_length(tokens))
        }
        [first, ..] if is_name(first) => take(1),
        [Group(_), ..] => {
            scan(&content(tokens), found);
            1
        }
        _ => 1,
    }
}

fn scan(tokens: &[TokenTree], found: &mut BTreeSet<String>) {
    let mut at = 0;
    while at < tokens.len() {
        at += step(&tokens[at..], found);
    }
}

/// Returns the names in a file, and the types that the schema omits because they are only read.
fn names(source: &str) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    scan(
        &Vec::from_iter(source.parse::<TokenStream>().unwrap()),
        &mut found,
    );
    if source.contains("Deserialize)]") {
        let written = definitions(&parse(source));
        let mut read = definitions(&parse(&source.replace("Deserialize)]", "Serialize)]")));
        read.retain(|definition| !written.contains(definition));
        found.extend(read.iter().map(|lines| lines.replace("\n    ", " | ")));
    }
    found
}

/// Returns all names, each after its folder, so that code can move between the files of a folder.
fn current() -> BTreeSet<String> {
    let codes = request::ALL.iter();
    let mut all = BTreeSet::from_iter(codes.map(|(code, name)| format!("request {name} {code}")));
    for root in ["raft/src", "src"] {
        for (file, source) in sources::read(&Path::new(env!("CARGO_MANIFEST_DIR")).join(root)) {
            let path = format!("{root}/{file}");
            let rule = SCOPE.iter().find(|(start, _)| path.starts_with(start));
            let is_test = sources::module_of(&file).contains(&"tests".to_owned());
            if !is_test && rule.is_none_or(|(_, is_scanned)| *is_scanned) {
                let (folder, _) = path.rsplit_once('/').unwrap();
                all.extend(names(&source).iter().map(|name| format!("{folder} {name}")));
            }
        }
    }
    all
}

#[test]
fn every_name_and_code_is_frozen() {
    const NAME: &str = "level-1/names.txt";
    let now = current();
    assert!(now.len() > 800, "only {} names", now.len());
    let lines = Vec::from_iter(now.iter().map(String::as_str));
    recorded::offer(NAME, (lines.join("\n") + "\n").as_bytes());
    let recording = String::from_utf8(recorded::read(NAME)).unwrap();
    let frozen = BTreeSet::from_iter(recording.lines().map(str::to_owned));
    let only_in = |one: &BTreeSet<String>, other: &BTreeSet<String>| {
        Vec::from_iter(one.difference(other).cloned()).join("\n")
    };
    assert!(
        now == frozen,
        "See tests/formats/README.md.\nChanged or removed:\n{}\nNot recorded:\n{}",
        only_in(&frozen, &now),
        only_in(&now, &frozen),
    );
}

#[test]
fn the_frozen_names_change_with_the_encoding_and_not_with_the_prose() {
    let source = r#"//!Heading
        #[cfg(test)] mod tests { const SAMPLE: &str = "fixture"; }
        const FILE: &str = "alone"; const CODE: i32 = 7; const BYTES: usize = 9;
        #[derive(Deserialize)] struct Body { table: bool }
        fn f() {
            warn!("logged");
            ext.i64("id").expect("present");
            reply.with("field", format!("{a} {b}")).with_remark("some prose");
            json!({"open": count})
        }"#;
    for (old, new, differs) in [
        ("alone", "other", true),
        ("7", "8", true),
        ("table", "other", true),
        ("i64", "bool", true),
        ("field", "other", true),
        ("{a} {b}", "{b} {a}", true),
        ("open", "other", true),
        ("count", "[count]", true),
        ("Heading", "Other", false),
        ("fixture", "other", false),
        ("9", "8", false),
        ("logged", "other", false),
        ("present", "other", false),
        ("prose", "other", false),
    ] {
        let after = names(&source.replace(old, new));
        assert_eq!(after != names(source), differs, "{old}");
    }
}

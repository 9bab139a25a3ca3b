//! Compares every serializable type in the source code with the recorded schema.
//!
//! The schema comes from the source, so it includes private types and needs no list of them. A
//! tracer such as serde-reflection would miss a new type, and needs tags without gaps.

use std::collections::BTreeSet;
use std::path::Path;

use proc_macro2::{Delimiter, TokenStream, TokenTree};
use quorumlog_raft::Level;
use quorumlog_runtime::env::recorded;

use crate::architecture::sources;

/// Folders of `src` whose types no node stores or receives from another node.
const UNFROZEN: [&str; 5] = [
    "cli/",
    "client/src/rocketmq/",
    "migration/",
    "broker/src/import/",
    "broker/src/server/web/",
];
/// Separates the fields of one definition.
const INDENT: &str = "\n    ";

/// An item, a field, a variant or a row of a table.
struct Part {
    attributes: Vec<String>,
    is_public: bool,
    /// The tokens after the attributes and the visibility.
    tokens: Vec<TokenTree>,
}

fn is_punct(token: &TokenTree, wanted: char) -> bool {
    matches!(token, TokenTree::Punct(punct) if punct.as_char() == wanted)
}

fn is_block(token: &TokenTree) -> bool {
    matches!(token, TokenTree::Group(group) if group.delimiter() == Delimiter::Brace)
}

/// Returns the content of the first pair of brackets of any kind.
fn content(tokens: &[TokenTree]) -> Vec<TokenTree> {
    let stream = tokens.iter().find_map(|token| match token {
        TokenTree::Group(group) => Some(group.stream()),
        _ => None,
    });
    stream.into_iter().flatten().collect()
}

/// Splits a list at the commas outside of generic arguments.
fn list(tokens: &[TokenTree]) -> Vec<Part> {
    let mut depth = 0usize;
    let parts = tokens.split(|token| {
        depth += usize::from(is_punct(token, '<'));
        depth = depth.saturating_sub(usize::from(is_punct(token, '>')));
        depth == 0 && is_punct(token, ',')
    });
    parts.filter_map(Part::parse).collect()
}

/// Formats tokens independently of their layout and comments.
fn text(tokens: &[TokenTree]) -> String {
    let mut out = String::new();
    for token in tokens {
        let next = match token {
            TokenTree::Group(group) => {
                let parts = list(&content(std::slice::from_ref(token)));
                let inner = Vec::from_iter(parts.iter().map(Part::text)).join(", ");
                match group.delimiter() {
                    Delimiter::Brace => format!(" {{ {inner} }}"),
                    Delimiter::Bracket => format!("[{inner}]"),
                    _ => format!("({inner})"),
                }
            }
            TokenTree::Punct(punct) => match punct.as_char() {
                ',' | ':' | ';' => format!("{punct} "),
                '=' => " = ".to_owned(),
                _ => punct.to_string(),
            },
            word if out.ends_with(char::is_alphanumeric) => format!(" {word}"),
            word => word.to_string(),
        };
        out += &next;
    }
    let out = out.replace(": : ", "::").replace(" = >", " => ");
    out.trim_end().to_owned()
}

impl Part {
    /// Returns `None` for a part that is empty, skipped by serde, or compiled only for tests.
    fn parse(mut tokens: &[TokenTree]) -> Option<Part> {
        let mut attributes = Vec::new();
        while is_punct(tokens.first()?, '#') {
            attributes.push(text(&content(tokens)));
            tokens = &tokens[2 + usize::from(is_punct(&tokens[1], '!'))..];
        }
        let is_public = matches!(&tokens[0], TokenTree::Ident(word) if word == "pub");
        if is_public {
            let next = text(&tokens[1..2]);
            let has_scope = next == "(crate)" || next == "(super)" || next.starts_with("(in ");
            tokens = &tokens[1 + usize::from(has_scope)..];
        }
        let tokens = tokens.to_vec();
        let part = Part {
            attributes,
            is_public,
            tokens,
        };
        let absent = ["cfg(test)", "cfg(feature = \"testing\")", "serde(skip)"];
        (!absent.iter().any(|name| part.has(name, ""))).then_some(part)
    }

    /// Returns whether an attribute starts with `start` and contains `word`.
    fn has(&self, start: &str, word: &str) -> bool {
        let mut attributes = self.attributes.iter();
        attributes.any(|found| found.starts_with(start) && found.contains(word))
    }

    /// Returns the identifier at an index, or else an empty string.
    fn word(&self, at: usize) -> String {
        match self.tokens.get(at) {
            Some(TokenTree::Ident(word)) => word.to_string(),
            _ => String::new(),
        }
    }

    /// Formats the first `count` tokens, followed by the attributes of serde.
    fn head(&self, count: usize) -> String {
        let of_serde = self
            .attributes
            .iter()
            .filter(|name| name.starts_with("serde"));
        of_serde.fold(text(&self.tokens[..count]), |all, name| {
            format!("{all} #[{name}]")
        })
    }

    fn text(&self) -> String {
        self.head(self.tokens.len())
    }

    fn members(&self) -> Vec<Part> {
        list(&content(&self.tokens))
    }

    fn called_macro(&self) -> Option<String> {
        let at = self.tokens.iter().position(|token| is_punct(token, '!'))?;
        Some(self.word(at.checked_sub(1)?))
    }
}

/// Returns one definition for each row of a `tagged!` table, with the types from its enum.
fn tagged(call: &Part, items: &[Part]) -> Vec<String> {
    let table = Part::parse(&content(&call.tokens)).expect("a table");
    let name = table.word(0);
    let is_enum = |item: &&Part| item.word(0) == "enum" && item.word(1) == name;
    let variants = items.iter().find(is_enum).expect(&name).members();
    let define = |row: &Part| {
        let variant = variants.iter().find(|found| found.word(0) == row.word(3));
        let fields = variant.expect(&name).members();
        let mut lines = vec![format!("enum {name} {}", row.head(4))];
        for (at, label) in row.members().iter().map(Part::text).enumerate() {
            lines.push(match fields.iter().find(|field| field.word(0) == label) {
                Some(named) => named.text(),
                None => format!("{label}: {}", fields[at].text()),
            });
        }
        lines.join(INDENT)
    };
    table.members().iter().map(define).collect()
}

/// Returns the definitions that one of the `items` of a block contributes.
fn define(item: &Part, items: &[Part]) -> Vec<String> {
    let head = || item.head(item.tokens.len() - 1);
    let members = || item.members().into_iter().map(|member| member.text());
    let is_derived = item.has("derive", "Serialize") || item.has("cfg_attr", "Serialize");
    let has_fields = item.tokens.last().is_some_and(is_block) && !item.has("serde", "into = ");
    let keyword = item.called_macro().unwrap_or_else(|| item.word(0));
    match keyword.as_str() {
        "struct" if is_derived && has_fields => {
            vec![members().fold(head(), |all, field| all + INDENT + &field)]
        }
        "struct" if is_derived => vec![head()],
        "enum" if is_derived => members()
            .enumerate()
            .map(|(tag, variant)| format!("{} {tag} => {variant}", head()))
            .collect(),
        "enum" if item.has("repr(u", "") => members()
            .map(|variant| format!("{} {variant}", head()))
            .collect(),
        "impl" if head().contains("Serialize for") => vec![head()],
        "tagged" => tagged(item, items),
        "requests" if item.called_macro().is_some() => members()
            .map(|row| format!("enum ClientRequest {row}"))
            .collect(),
        "sections" => {
            // A row has two parts. Its `cfg` attribute removes only the tag.
            let parts = item.members();
            let rows = parts.windows(2).filter(|row| row[0].tokens.len() == 1);
            rows.map(|row| format!("section {}, {}", row[0].text(), row[1].text()))
                .collect()
        }
        // A new macro that generates encodings needs a case in this function.
        "macro_rules" => {
            let body = TokenStream::from_iter(item.tokens.clone()).to_string();
            let encodes = body.contains("Serialize") || body.contains("tagged !");
            Vec::from_iter(encodes.then(|| format!("macro {}", item.word(2))))
        }
        _ if has_fields => definitions(&split(&content(&item.tokens[item.tokens.len() - 1..]))),
        _ => Vec::new(),
    }
}

fn split(block: &[TokenTree]) -> Vec<Part> {
    let items = block.split_inclusive(|token| is_punct(token, ';') || is_block(token));
    items.filter_map(Part::parse).collect()
}

fn parse(source: &str) -> Vec<Part> {
    split(&Vec::from_iter(source.parse::<TokenStream>().unwrap()))
}

fn definitions(items: &[Part]) -> Vec<String> {
    items.iter().flat_map(|item| define(item, items)).collect()
}

/// Returns the words that may name a type. The name of a variant does not.
fn words(definitions: &[String]) -> BTreeSet<String> {
    let joined = definitions.join(" ").replace("=> ", "variant");
    let words = joined.split(|next: char| !next.is_alphanumeric());
    words.map(str::to_owned).collect()
}

/// Returns all definitions. A comment precedes the definitions of each file.
fn current() -> Vec<String> {
    let (mut all, mut aliases) = (Vec::<String>::new(), Vec::<Part>::new());
    for folder in ["raft/src", "raft/runtime/src", "raft/tagged/src", "src"] {
        for (file, source) in sources::read(&Path::new(env!("CARGO_MANIFEST_DIR")).join(folder)) {
            let is_test = sources::module_of(&file).contains(&"tests".to_owned());
            if is_test || UNFROZEN.iter().any(|start| file.starts_with(start)) {
                continue;
            }
            let items = parse(&source);
            let found = definitions(&items);
            all.extend((!found.is_empty()).then(|| format!("\n# {folder}/{file}")));
            let used = words(&found);
            let types = items.into_iter().filter(|item| item.word(0) == "type");
            aliases.extend(types.filter(|alias| alias.is_public || used.contains(&alias.word(1))));
            all.extend(found);
        }
    }
    let used = words(&all);
    aliases.retain(|alias| used.contains(&alias.word(1)));
    all.push("\n# Aliases".to_owned());
    all.extend(aliases.iter().map(Part::text));
    all
}

/// Returns the definitions in the text of a schema, each as one line.
fn lines(schema: &str) -> BTreeSet<String> {
    let joined = schema.replace(INDENT, " | ");
    let lines = joined
        .lines()
        .filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(str::to_owned).collect()
}

#[test]
fn every_serializable_type_is_frozen() {
    let (all, mut frozen) = (current(), BTreeSet::<String>::new());
    assert!(all.len() > 400, "only {} definitions", all.len());
    for level in 1..=Level::LATEST.0 {
        let name = format!("level-{level}/schema.txt");
        let mut added = all.clone();
        added.retain(|definition| lines(definition).is_disjoint(&frozen));
        recorded::offer(&name, (added.join("\n") + "\n").trim_start().as_bytes());
        frozen.extend(lines(&String::from_utf8(recorded::read(&name)).unwrap()));
    }
    let now = lines(&all.join("\n"));
    assert!(
        now == frozen,
        "See tests/formats/README.md.\nChanged or removed: {:#?}\nNot recorded: {:#?}",
        frozen.difference(&now).collect::<Vec<_>>(),
        now.difference(&frozen).collect::<Vec<_>>(),
    );
}

#[test]
fn the_frozen_schema_changes_with_the_encoding_and_not_with_the_layout() {
    let source = "#[derive(Serialize)] pub struct S { a: Map<u8, i8>, b: bool }
        enum E { V { x: u16, y: u32 }, W(u64) }
        crate::tagged!(E { 0 => V { x, y }, 1 => W(z) });
        fn f() { struct Local(char); }";
    let before = definitions(&parse(source));
    let expected = [
        "struct S\n    a: Map<u8, i8>\n    b: bool",
        "enum E 0 => V\n    x: u16\n    y: u32",
        "enum E 1 => W\n    z: u64",
    ];
    assert_eq!(before, expected);
    for (old, new, differs) in [
        ("bool", "bool, c: u8", true),
        ("b:", "#[serde(skip)] b:", true),
        ("b:", "#[serde(with = \"other\")] b:", true),
        ("u64", "i64", true),
        ("1 =>", "2 =>", true),
        ("x, y", "y, x", true),
        ("struct Local", "#[derive(Serialize)] struct Local", true),
        ("fn f()", "impl Serialize for T", true),
        ("x: u16, y: u32", "y: u32, x: u16", false),
        ("b:", "/** Comment. */ pub(crate) b:", false),
        ("bool", "bool, #[serde(skip)] cache: u8,", false),
    ] {
        let after = definitions(&parse(&source.replace(old, new)));
        assert_eq!(after != before, differs, "{new}");
    }
}

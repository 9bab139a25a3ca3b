//! Compares each `*.zh-CN.md` page with its original, section by section.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use pulldown_cmark::{CodeBlockKind, Event, HeadingLevel, Options, Parser, Tag, TagEnd};

use super::{files, read, root};

/// A heading, and the content up to the next heading that does not depend on the language.
#[derive(Default)]
struct Section {
    title: String,
    shape: Shape,
    /// The lines of the code blocks, without comments and diagrams.
    lines: Vec<String>,
    /// The code spans. Their order and repetitions depend on the grammar.
    spans: BTreeSet<String>,
}

#[derive(Debug, Default, PartialEq)]
struct Shape {
    level: Option<HeadingLevel>,
    list_items: usize,
    table_rows: usize,
    images: usize,
}

fn without_comment(line: &str) -> Option<String> {
    let code = line.split_once(" # ").map_or(line, |(code, _)| code);
    (!line.trim_start().starts_with('#')).then(|| code.trim_end().to_owned())
}

fn sections(markdown: &str) -> Vec<Section> {
    let mut sections = vec![Section::default()];
    let (mut in_heading, mut in_block) = (false, false);
    for event in Parser::new_ext(markdown, Options::ENABLE_TABLES) {
        if matches!(event, Event::Start(Tag::Heading { .. })) {
            sections.push(Section::default());
        }
        let section = sections.last_mut().expect("at least one section");
        match event {
            Event::Start(Tag::Heading { level, .. }) => {
                section.shape.level = Some(level);
                in_heading = true;
            }
            Event::Start(Tag::CodeBlock(kind)) => {
                in_block = kind != CodeBlockKind::Fenced("mermaid".into());
            }
            Event::End(TagEnd::Heading(_)) => in_heading = false,
            Event::End(TagEnd::CodeBlock) => in_block = false,
            Event::Start(Tag::Item) => section.shape.list_items += 1,
            Event::Start(Tag::TableRow) => section.shape.table_rows += 1,
            Event::Start(Tag::Image { .. }) => section.shape.images += 1,
            Event::Text(text) if in_heading => section.title += &text,
            Event::Text(text) if in_block => {
                section
                    .lines
                    .extend(text.lines().filter_map(without_comment));
            }
            Event::Code(text) => {
                section.spans.insert(text.to_string());
            }
            _ => {}
        }
    }
    sections
}

/// Returns a description of each difference.
fn differences(original: &str, translation: &str) -> Vec<String> {
    let (original, translation) = (sections(original), sections(translation));
    if original.len() != translation.len() {
        let (expected, actual) = (original.len() - 1, translation.len() - 1);
        return vec![format!("{actual} headings instead of {expected}")];
    }
    let mut found = Vec::new();
    for (expected, actual) in original.iter().zip(&translation) {
        let mut report = |text: String| found.push(format!("{}: {text}", expected.title));
        if actual.shape != expected.shape {
            report(format!(
                "{:?} instead of {:?}",
                actual.shape, expected.shape
            ));
        }
        if actual.lines != expected.lines {
            report(format!(
                "{:?} instead of {:?}",
                actual.lines, expected.lines
            ));
        }
        for span in expected.spans.difference(&actual.spans) {
            report(format!("`{span}` is missing"));
        }
        for span in actual.spans.difference(&expected.spans) {
            report(format!("`{span}` is not in the original"));
        }
    }
    found
}

/// Returns the path of the English `page`. It is beside its `translation`, or in a folder of pages.
fn original_of(translation: &Path, page: &str) -> PathBuf {
    let parent = translation.parent().expect("a directory");
    [".", "../guides", "../reference", "../internals"]
        .into_iter()
        .map(|folder| parent.join(folder).join(format!("{page}.md")))
        .find(|path| path.exists())
        .unwrap_or_else(|| panic!("the translation of `{page}` has no original"))
}

#[test]
fn only_prose_and_comments_may_differ() {
    let page = "# Title\n\n1. Run `stop` and `start`.\n2. Wait.\n\n## Details\n\n\
                ```sh\n# First\nsend one # Second\n```\n\n| Key |\n| --- |\n| Value |\n";
    for (old, new, is_allowed) in [
        ("Title", "标题", true),
        ("First", "第一", true),
        ("Second", "第二", true),
        ("`stop` and `start`", "`start` 和 `stop`", true),
        ("## Details", "### Details", false),
        ("## Details", "Details", false),
        ("send one", "send two", false),
        ("`stop`", "stop", false),
        ("Wait", "`wait`", false),
        ("2. Wait.\n", "", false),
        ("| Value |\n", "", false),
    ] {
        let found = differences(page, &page.replace(old, new));
        assert_eq!(found.is_empty(), is_allowed, "{old} -> {new}: {found:?}");
    }
}

#[test]
#[ignore = "a translation may lag until a release"]
fn each_translation_has_the_structure_and_the_commands_of_its_original() {
    let (mut count, mut found) = (0, Vec::new());
    for file in files(root()) {
        let name = file.file_name().expect("a name").to_string_lossy();
        if let Some(page) = name.strip_suffix(".zh-CN.md") {
            count += 1;
            let original = read(&original_of(&file, page));
            for difference in differences(&original, &read(&file)) {
                found.push(format!("{name}: {difference}"));
            }
        }
    }
    assert!(found.is_empty(), "outdated:\n{}", found.join("\n"));
    assert!(count >= 9, "only {count} translations were found");
}

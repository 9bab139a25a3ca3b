//! Checks that the markup of every page is rendered.

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

use super::{files, is_markdown, read, root};

/// Returns the text in which the markup of a table or of bold type stays visible. Bold type fails
/// if it ends between a Chinese punctuation mark and a letter.
fn unrendered_markup(markdown: &str) -> Vec<String> {
    let (mut prose, mut in_block) = (String::new(), false);
    for event in Parser::new_ext(markdown, Options::ENABLE_TABLES) {
        match event {
            Event::Start(Tag::CodeBlock(_)) => in_block = true,
            Event::End(TagEnd::CodeBlock) => in_block = false,
            Event::Text(text) if !in_block => prose += &text,
            _ => prose.push('\n'),
        }
    }
    let is_markup = |line: &&str| line.starts_with('|') || line.contains("**");
    prose.lines().filter(is_markup).map(Into::into).collect()
}

#[test]
fn violations_are_detected() {
    assert!(!unrendered_markup("| A | B ||\n| --- | --- |\n").is_empty());
    assert!(!unrendered_markup("**注意。**然后").is_empty());
    assert!(unrendered_markup("| A | **B** |\n| --- | --- |\n").is_empty());
}

#[test]
fn tables_and_bold_type_are_rendered() {
    let mut found = Vec::new();
    for file in files(root()).iter().filter(|file| is_markdown(file)) {
        let lines = unrendered_markup(&read(file)).into_iter();
        found.extend(lines.map(|line| format!("{}: {line}", file.display())));
    }
    assert!(found.is_empty(), "malformed:\n{}", found.join("\n"));
}

//! Rules for the content of every page.

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

use super::{files, is_markdown, read, root};

/// The pages and headings under which a command of `mqadmin` may appear. Translations have the
/// commands of their originals.
const MQADMIN_SECTIONS: [(&str, &str); 3] = [
    // The reference for the users of that tool.
    ("administration.md", "mqadmin"),
    // These commands query or configure RocketMQ itself.
    ("migration.md", "Drain without downtime"),
    ("migration.md", "Access control"),
];

/// Reference pages that describe how a broker responds to `mqadmin`.
const MQADMIN_PAGES: [&str; 1] = ["protocol.md"];

/// Returns the code spans and code blocks that call `mqadmin`.
fn mqadmin_commands(markdown: &str) -> Vec<String> {
    let (mut code, mut in_block) = (Vec::new(), false);
    for event in Parser::new(markdown) {
        match event {
            Event::Start(Tag::CodeBlock(_)) => in_block = true,
            Event::End(TagEnd::CodeBlock) => in_block = false,
            Event::Text(text) if in_block => code.push(text.to_string()),
            Event::Code(text) => code.push(text.to_string()),
            _ => {}
        }
    }
    code.retain(|text| text.contains("mqadmin "));
    code
}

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
    assert_eq!(mqadmin_commands("Run `mqadmin\nupdateTopic`.").len(), 1);
    assert_eq!(mqadmin_commands("```sh\nmqadmin statsAll\n```").len(), 1);
    assert!(mqadmin_commands("`mqadmin` works too.").is_empty());
    assert!(!unrendered_markup("| A | B ||\n| --- | --- |\n").is_empty());
    assert!(!unrendered_markup("**注意。**然后").is_empty());
    assert!(unrendered_markup("| A | **B** |\n| --- | --- |\n").is_empty());
}

#[test]
fn no_procedure_needs_mqadmin() {
    let mut found = Vec::new();
    for file in files(&root().join("docs")) {
        let page = &*file.file_name().expect("a name").to_string_lossy();
        if !is_markdown(&file) || page.contains(".zh-CN.") || MQADMIN_PAGES.contains(&page) {
            continue;
        }
        for section in read(&file).split("\n## ") {
            let title = section.lines().next().unwrap_or_default();
            if !MQADMIN_SECTIONS.contains(&(page, title)) {
                let commands = mqadmin_commands(section).into_iter();
                found.extend(commands.map(|command| format!("{page}: {title}: {command}")));
            }
        }
    }
    assert!(found.is_empty(), "use `quorumlog`:\n{}", found.join("\n"));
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

//! Checks that links in Markdown files, and references to `docs/` in other files, name existing
//! files and headings. External URLs are not checked.

use std::path::{Path, PathBuf};

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

use super::{files, is_markdown, read, root};

/// Returns the anchor of each heading, as GitHub generates it.
fn anchors(markdown: &str) -> Vec<String> {
    let mut anchors = Vec::new();
    let mut title = String::new();
    for event in Parser::new(markdown) {
        match event {
            Event::Start(Tag::Heading { .. }) => title.clear(),
            Event::Text(text) | Event::Code(text) => title.push_str(&text),
            Event::End(TagEnd::Heading(_)) => {
                let mut anchor = title.to_lowercase().replace(' ', "-");
                anchor.retain(|c| c.is_alphanumeric() || "-_".contains(c));
                anchors.push(anchor);
            }
            _ => {}
        }
    }
    anchors
}

/// Returns whether `link`, relative to the file `from`, names an existing file and heading.
fn resolves(from: &Path, link: &str) -> bool {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = match file {
        "" => from.to_owned(),
        file => from.parent().expect("a directory").join(file),
    };
    target.exists() && (anchor.is_empty() || anchors(&read(&target)).iter().any(|a| a == anchor))
}

fn markdown_links(markdown: &str) -> Vec<String> {
    let targets =
        Parser::new_ext(markdown, Options::ENABLE_TABLES).filter_map(|event| match event {
            Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
                Some(dest_url)
            }
            _ => None,
        });
    let local = targets.filter(|target| !target.contains("://"));
    local.map(|target| target.to_string()).collect()
}

/// Returns each mention of a Markdown page in `docs/`, with its anchor if it has one.
fn page_references(text: &str) -> Vec<String> {
    let words = text.split(|c: char| !c.is_ascii_alphanumeric() && !"/.#-_".contains(c));
    let words = words.map(|word| word.trim_end_matches('.'));
    let pages = words.filter(|word| word.starts_with("docs/") && word.contains(".md"));
    pages.map(str::to_owned).collect()
}

#[test]
fn missing_files_and_headings_are_detected() {
    let readme = root().join("README.md");
    assert!(resolves(&readme, "docs/internals/format.md#nodeid"));
    assert!(resolves(&readme, "#guarantees"));
    assert!(!resolves(&readme, "#no-such-heading"));
    assert!(!resolves(&readme, "no-such-page.md"));
}

/// Returns whether `file` is a Chinese page, or has Chinese texts of the console.
fn is_translation(file: &Path) -> bool {
    file.file_name()
        .is_some_and(|name| name.to_string_lossy().contains("zh-CN"))
}

fn originals() -> Vec<PathBuf> {
    let mut originals = files(root());
    originals.retain(|file| !is_translation(file));
    originals
}

/// Fails if a Markdown file among `sources` has a broken link. Returns the number of links.
fn check_links(sources: &[PathBuf]) -> usize {
    let (mut count, mut broken) = (0, Vec::new());
    for file in sources.iter().filter(|file| is_markdown(file)) {
        for link in markdown_links(&read(file)) {
            count += 1;
            if !resolves(file, &link) {
                broken.push(format!("{}: {link}", file.display()));
            }
        }
    }
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
    count
}

/// Fails if a file among `sources`, other than Markdown, refers to a missing page or heading.
/// Returns the number of references.
fn check_references(sources: &[PathBuf]) -> usize {
    let readme = root().join("README.md");
    let (mut count, mut broken) = (0, Vec::new());
    for file in sources {
        // Binary files, such as images, contain no references.
        let text = std::fs::read_to_string(file).unwrap_or_default();
        if is_markdown(file) || !text.contains("docs/") {
            continue;
        }
        for reference in page_references(&text) {
            count += 1;
            if !resolves(&readme, &reference) {
                broken.push(format!("{}: {reference}", file.display()));
            }
        }
    }
    assert!(
        broken.is_empty(),
        "broken references:\n{}",
        broken.join("\n")
    );
    count
}

#[test]
fn links_in_markdown_files_resolve() {
    let count = check_links(&originals());
    assert!(count > 100, "only {count} links were found");
}

#[test]
fn references_to_documentation_pages_resolve() {
    let count = check_references(&originals());
    assert!(count > 10, "only {count} references were found");
}

#[test]
#[ignore = "a translation may lag until a release"]
fn links_in_translations_resolve() {
    let mut translations = files(root());
    translations.retain(|file| is_translation(file));
    let count = check_links(&translations) + check_references(&translations);
    assert!(count > 10, "only {count} links were found");
}

#[test]
fn an_index_lists_every_page() {
    let docs = root().join("docs");
    let listed: Vec<_> = ["README.md", "README.zh-CN.md"]
        .into_iter()
        .flat_map(|index| markdown_links(&read(&docs.join(index))))
        .map(|link| docs.join(link))
        .collect();
    let mut missing = files(&docs);
    missing.retain(|file| is_markdown(file) && !listed.contains(file));
    assert!(missing.is_empty(), "not in an index: {missing:?}");
}

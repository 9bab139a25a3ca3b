//! Text formatting: aligned tables and numbers with thousands separators.

use indicatif::HumanCount;
use unicode_width::UnicodeWidthStr;

/// Returns whether a character commands a terminal, or reorders the text that follows it.
fn is_control(char: char) -> bool {
    char.is_control() || matches!(char, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Escapes the control characters other than `kept`, so that a user's text cannot command a terminal.
pub(super) fn printable(text: &str, kept: &[char]) -> String {
    escaped(text, kept, |char| char.escape_default().to_string())
}

/// Returns one line of JSON. JSON itself requires no escape for the control characters above U+001F.
pub(super) fn printable_json(json: &serde_json::Value) -> String {
    escaped(&json.to_string(), &[], |char| {
        format!("\\u{:04x}", u32::from(char))
    })
}

fn escaped(text: &str, kept: &[char], escape: impl Fn(char) -> String) -> String {
    let mut shown = String::with_capacity(text.len());
    for char in text.chars() {
        match is_control(char) && !kept.contains(&char) {
            true => shown += &escape(char),
            false => shown.push(char),
        }
    }
    shown
}

/// Like [`printable`], for text that has lines and tabs of its own.
pub(super) fn printable_text(text: &str) -> String {
    printable(text, &['\n', '\t'])
}

/// Returns a command's whole output for a terminal, without its last line break.
pub(super) fn printable_lines(text: &str) -> String {
    printable_text(text.trim_end_matches('\n'))
}

/// Renders a heading and rows as left-aligned columns, two spaces apart, without trailing spaces.
pub(super) fn render(heading: &[&str], rows: &[Vec<String>]) -> String {
    let mut widths: Vec<usize> = heading.iter().map(|h| h.width()).collect();
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = (*width).max(cell.width());
        }
    }
    let mut text = String::new();
    let heading: Vec<String> = heading.iter().map(|h| h.to_string()).collect();
    for row in std::iter::once(&heading).chain(rows) {
        let mut line = String::new();
        for (width, cell) in widths.iter().zip(row) {
            line += &padded(cell, width + 2);
        }
        text.push_str(line.trim_end());
        text.push('\n');
    }
    text
}

/// Appends spaces until `text` fills `width` columns of a terminal.
pub(super) fn padded(text: &str, width: usize) -> String {
    text.to_string() + &" ".repeat(width.saturating_sub(text.width()))
}

/// Formats a number with commas as thousands separators.
pub(super) fn thousands(number: u64) -> String {
    HumanCount(number).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_text_nor_json_has_a_control_character() {
        let text = "é\u{1b}\u{9b}\u{202e}";
        assert_eq!(printable(text, &[]), r"é\u{1b}\u{9b}\u{202e}");
        assert_eq!(printable_json(&text.into()), r#""é\u001b\u009b\u202e""#);
    }

    #[test]
    fn columns_are_aligned_without_trailing_spaces() {
        let rows = vec![
            vec!["n0".to_string(), "leader".to_string(), "1".to_string()],
            vec!["node-10".to_string(), "x".to_string(), String::new()],
        ];
        assert_eq!(
            render(&["node", "role", "term"], &rows),
            "node     role    term\nn0       leader  1\nnode-10  x\n"
        );
    }

    #[test]
    fn a_chinese_character_takes_two_columns() {
        let rows = [vec!["订单".to_string(), "1".to_string()]];
        assert_eq!(render(&["key", "count"], &rows), "key   count\n订单  1\n");
    }
}

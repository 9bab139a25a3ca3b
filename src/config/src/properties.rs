//! Parser for Java properties files: `key=value` lines, comments, escapes and continuations.
//!
//! It differs from `java.util.Properties` in two ways: the text is UTF-8, and white space after a
//! value is removed.

pub(super) mod variables;

use std::collections::BTreeMap;

/// A key and its value, with the 1-based number of the line on which the property starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Property {
    pub line: usize,
    /// Last line of the property. It differs from `line` if the property has continuation lines.
    last_line: usize,
    pub key: String,
    pub value: String,
    /// The environment variable that sets the key. The line numbers are then 0.
    pub variable: Option<String>,
}

impl Property {
    /// Returns the origin for messages: the variable, or `file` and the line.
    pub fn origin(&self, file: &str) -> (String, Option<usize>) {
        match &self.variable {
            Some(name) => (format!("environment variable {name}"), None),
            None => (file.to_string(), Some(self.line)),
        }
    }
}

/// Returns all properties in file order, including duplicates. The error is the number of a line
/// with an invalid escape.
pub(super) fn parse(text: &str) -> Result<Vec<Property>, usize> {
    let text = text.trim_prefix('\u{feff}');
    let mut properties = Vec::new();
    let mut lines = text.lines().enumerate();
    while let Some((index, raw)) = lines.next() {
        let first = raw.trim_start_matches(BLANKS);
        if first.is_empty() || first.starts_with(['#', '!']) {
            continue;
        }
        let mut logical = first.to_string();
        let mut last_line = index + 1;
        while ends_in_continuation(&logical) {
            logical.pop();
            match lines.next() {
                Some((index, next)) => {
                    logical.push_str(next.trim_start_matches(BLANKS));
                    last_line = index + 1;
                }
                None => break,
            }
        }
        let line = index + 1;
        let (key, value) = split(&logical);
        properties.push(Property {
            line,
            last_line,
            key: unescape(key).ok_or(line)?,
            value: unescape(value.trim_end_matches(BLANKS)).ok_or(line)?,
            variable: None,
        });
    }
    Ok(properties)
}

/// Returns the last value of each key in a properties text, without any validation.
///
/// # Errors
///
/// Returns the number of a line with an invalid escape.
pub fn raw_properties(text: &str) -> Result<BTreeMap<String, String>, usize> {
    let properties = parse(text)?.into_iter();
    Ok(properties.map(|line| (line.key, line.value)).collect())
}

/// Returns a slave's configuration file with `brokerId` set to 0 and `brokerRole` set to `role`.
///
/// All other lines are kept byte for byte, including comments that are not UTF-8. A file with an
/// invalid escape sequence is returned unchanged.
pub fn promoted(file: &[u8], role: &str) -> Vec<u8> {
    let lines = file.split_inclusive(|byte| *byte == b'\n');
    let mut lines: Vec<Vec<u8>> = lines.map(<[u8]>::to_vec).collect();
    for property in parse(&String::from_utf8_lossy(file)).unwrap_or_default() {
        let value = match property.key.as_str() {
            "brokerId" => "0",
            "brokerRole" => role,
            _ => continue,
        };
        let replaced = &mut lines[property.line - 1..property.last_line];
        replaced.fill(Vec::new());
        replaced[0] = format!("{}={value}\n", property.key).into_bytes();
    }
    lines.concat()
}

/// Turns the lines that set `key` into comments. All lines keep their numbers.
pub fn without_key(text: &str, key: &str) -> String {
    let mut lines: Vec<String> = text.split_inclusive('\n').map(str::to_string).collect();
    for property in parse(text).unwrap_or_default() {
        if property.key == key {
            for line in &mut lines[property.line - 1..property.last_line] {
                line.insert_str(0, "# ");
            }
        }
    }
    lines.concat()
}

const BLANKS: [char; 3] = [' ', '\t', '\u{c}'];

/// Returns whether the line ends in an odd number of backslashes.
fn ends_in_continuation(line: &str) -> bool {
    line.bytes().rev().take_while(|b| *b == b'\\').count() % 2 == 1
}

/// Splits a line into key and value at the first unescaped `=`, `:` or white space. White space
/// around one `=` or `:` is part of the separator.
fn split(line: &str) -> (&str, &str) {
    let mut escaped = false;
    let end = line
        .char_indices()
        .find(|(_, c)| {
            let here = !escaped && (matches!(c, '=' | ':') || BLANKS.contains(c));
            escaped = *c == '\\' && !escaped;
            here
        })
        .map_or(line.len(), |(at, _)| at);
    let (key, rest) = line.split_at(end);
    let rest = rest.trim_start_matches(BLANKS);
    let rest = rest.trim_prefix(['=', ':']);
    (key, rest.trim_start_matches(BLANKS))
}

/// Resolves backslash escapes. Returns `None` for an incomplete `\u` escape or an unpaired
/// surrogate.
fn unescape(text: &str) -> Option<String> {
    if !text.contains('\\') {
        return Some(text.to_string());
    }
    let mut units: Vec<u16> = Vec::with_capacity(text.len());
    let mut buffer = [0u16; 2];
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        let plain = match c {
            '\\' => match chars.next() {
                Some('t') => '\t',
                Some('n') => '\n',
                Some('r') => '\r',
                Some('f') => '\u{c}',
                Some('u') => {
                    let digits: String = chars.by_ref().take(4).collect();
                    if digits.len() != 4 || !digits.bytes().all(|b| b.is_ascii_hexdigit()) {
                        return None;
                    }
                    units.push(u16::from_str_radix(&digits, 16).ok()?);
                    continue;
                }
                Some(other) => other,
                None => continue,
            },
            other => other,
        };
        units.extend_from_slice(plain.encode_utf16(&mut buffer));
    }
    String::from_utf16(&units).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(text: &str) -> Vec<(usize, String, String)> {
        parse(text)
            .unwrap()
            .into_iter()
            .map(|p| (p.line, p.key, p.value))
            .collect()
    }

    fn pair(line: usize, key: &str, value: &str) -> (usize, String, String) {
        (line, key.into(), value.into())
    }

    #[test]
    fn comments_and_blank_lines_are_skipped_and_lines_are_counted() {
        let text = "# a\n! b\n\n  # indented\nlistenPort=1\r\n\tbrokerName = x y \t\n";
        assert_eq!(
            pairs(text),
            [pair(5, "listenPort", "1"), pair(6, "brokerName", "x y")]
        );
    }

    #[test]
    fn every_separator_of_java_is_understood() {
        assert_eq!(
            pairs("a=1\nb:2\nc 3\nd  =  4\ne\nf==5\n"),
            [
                pair(1, "a", "1"),
                pair(2, "b", "2"),
                pair(3, "c", "3"),
                pair(4, "d", "4"),
                pair(5, "e", ""),
                pair(6, "f", "=5"),
            ]
        );
    }

    #[test]
    fn peers_keep_their_colons_and_semicolons() {
        assert_eq!(
            pairs("dLegerPeers=n0-127.0.0.1:40911;n1-127.0.0.1:40912"),
            [pair(
                1,
                "dLegerPeers",
                "n0-127.0.0.1:40911;n1-127.0.0.1:40912"
            )]
        );
    }

    #[test]
    fn a_backslash_at_the_end_continues_the_line() {
        assert_eq!(
            pairs("a=1;\\\n   2\nb=c\\\\\nd=e\\"),
            [pair(1, "a", "1;2"), pair(3, "b", "c\\"), pair(4, "d", "e")]
        );
    }

    #[test]
    fn escapes_are_resolved_and_utf8_is_kept() {
        assert_eq!(
            pairs("a\\=b=\\u00e9\\tx\nname=größe"),
            [pair(1, "a=b", "é\tx"), pair(2, "name", "größe")]
        );
        assert_eq!(parse("x=1\ny=\\u12g4"), Err(2));
        assert_eq!(parse("y=\\u12"), Err(1));
        assert_eq!(parse("y=\\ud800"), Err(1));
    }

    #[test]
    fn a_byte_order_mark_is_not_part_of_the_first_key() {
        assert_eq!(pairs("\u{feff}a=1"), [pair(1, "a", "1")]);
    }

    #[test]
    fn promotion_changes_only_the_role_and_the_id() {
        let text =
            b"# brokerRole \xd6\xf7\nbrokerName = b\n brokerId = 2\nbrokerRole=SLAVE\nlistenPort=1";
        let expected = b"# brokerRole \xd6\xf7\nbrokerName = b\nbrokerId=0\n\
              brokerRole=ASYNC_MASTER\nlistenPort=1";
        assert_eq!(promoted(text, "ASYNC_MASTER"), expected);
    }

    #[test]
    fn promotion_recognizes_every_syntax_of_the_parser() {
        for text in [
            "brokerId\t1\nbrokerRole\t=\tSLAVE\n",
            "\u{feff}brokerId:1\r\n\tbrokerRole SLAVE",
            "brokerId=\\\n  1\nbroker\\u0052ole=SLA\\\nVE\n",
        ] {
            let changed = promoted(text.as_bytes(), "SYNC_MASTER");
            assert_eq!(changed, b"brokerId=0\nbrokerRole=SYNC_MASTER\n", "{text:?}");
        }
        let continued = b"comment=a \\\nbrokerRole=SLAVE\n";
        assert_eq!(promoted(continued, "SYNC_MASTER"), continued);
    }
}

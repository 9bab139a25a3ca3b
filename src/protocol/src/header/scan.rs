//! A minimal JSON scanner for headers. It builds no tree, does not recurse, and allocates only for
//! strings that contain escapes.

use super::HeaderError;

/// Maximum nesting depth of a skipped value. RocketMQ's headers are flat.
const DEPTH_MAX: usize = 128;

/// A cursor over valid UTF-8 text.
pub(super) struct Scanner<'a> {
    text: &'a [u8],
    at: usize,
}

/// Byte range of a token in the scanned text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Token {
    pub start: usize,
    pub end: usize,
}

/// A scanned JSON value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Value {
    /// The text between the quotes. `escaped` is set if it contains a backslash.
    String {
        token: Token,
        escaped: bool,
    },
    /// A number, `true`, `false`, or a whole object or array.
    Literal(Token),
    Null,
}

impl<'a> Scanner<'a> {
    pub(super) fn new(text: &'a [u8]) -> Scanner<'a> {
        Scanner { text, at: 0 }
    }

    pub(super) fn error(&self, wanted: &'static str) -> HeaderError {
        HeaderError::Expected(self.at, wanted)
    }

    fn peek(&self) -> Option<u8> {
        self.text.get(self.at).copied()
    }

    fn skip_space(&mut self) {
        while let Some(b' ' | b'\t' | b'\n' | b'\r') = self.peek() {
            self.at += 1;
        }
    }

    /// Skips white space, and consumes `wanted` if it is the next byte. Returns whether it was.
    pub(super) fn take(&mut self, wanted: u8) -> bool {
        self.skip_space();
        let found = self.peek() == Some(wanted);
        self.at += usize::from(found);
        found
    }

    pub(super) fn expect(&mut self, wanted: u8, name: &'static str) -> Result<(), HeaderError> {
        if self.take(wanted) {
            Ok(())
        } else {
            Err(self.error(name))
        }
    }

    /// Fails unless only white space remains.
    pub(super) fn end(&mut self) -> Result<(), HeaderError> {
        self.skip_space();
        if self.at == self.text.len() {
            Ok(())
        } else {
            Err(self.error("the end"))
        }
    }

    /// Consumes a member's name and the following colon.
    pub(super) fn name(&mut self) -> Result<(Token, bool), HeaderError> {
        self.expect(b'"', "a name")?;
        let name = self.string_tail()?;
        self.expect(b':', "a colon")?;
        Ok(name)
    }

    /// Consumes a string after its opening quote. Control characters are accepted, as in RocketMQ.
    fn string_tail(&mut self) -> Result<(Token, bool), HeaderError> {
        let start = self.at;
        let mut escaped = false;
        loop {
            let Some(found) = find_either(self.text, self.at, b'"', b'\\') else {
                return Err(self.error("the end of a string"));
            };
            self.at = found;
            if self.text[found] == b'"' {
                let token = Token {
                    start,
                    end: self.at,
                };
                self.at += 1;
                return Ok((token, escaped));
            }
            // Skip the escaped character, which may be a quote. `unescape` validates it later.
            escaped = true;
            self.at = (self.at + 2).min(self.text.len());
        }
    }

    /// Consumes the next JSON value, and returns its type and its byte range in the text. An object
    /// or array is validated but not parsed: it is returned as one [`Value::Literal`] that spans
    /// its brackets.
    pub(super) fn value(&mut self) -> Result<Value, HeaderError> {
        self.skip_space();
        let start = self.at;
        match self.peek() {
            Some(b'"') => {
                self.at += 1;
                let (token, escaped) = self.string_tail()?;
                Ok(Value::String { token, escaped })
            }
            Some(b'{' | b'[') => {
                self.skip_nested()?;
                Ok(Value::Literal(self.token_from(start)))
            }
            Some(b'n') => {
                self.word(b"null")?;
                Ok(Value::Null)
            }
            Some(b't') => {
                self.word(b"true")?;
                Ok(Value::Literal(self.token_from(start)))
            }
            Some(b'f') => {
                self.word(b"false")?;
                Ok(Value::Literal(self.token_from(start)))
            }
            _ => {
                self.number()?;
                Ok(Value::Literal(self.token_from(start)))
            }
        }
    }

    fn token_from(&self, start: usize) -> Token {
        Token {
            start,
            end: self.at,
        }
    }

    fn word(&mut self, word: &'static [u8]) -> Result<(), HeaderError> {
        if self.text[self.at..].starts_with(word) {
            self.at += word.len();
            Ok(())
        } else {
            Err(self.error("null, true or false"))
        }
    }

    /// Consumes a JSON number.
    fn number(&mut self) -> Result<(), HeaderError> {
        if self.peek() == Some(b'-') {
            self.at += 1;
        }
        if self.peek() == Some(b'0') {
            self.at += 1;
        } else {
            self.digits()?;
        }
        if self.peek() == Some(b'.') {
            self.at += 1;
            self.digits()?;
        }
        if let Some(b'e' | b'E') = self.peek() {
            self.at += 1;
            if let Some(b'+' | b'-') = self.peek() {
                self.at += 1;
            }
            self.digits()?;
        }
        Ok(())
    }

    /// Consumes at least one digit.
    fn digits(&mut self) -> Result<(), HeaderError> {
        let start = self.at;
        while let Some(b'0'..=b'9') = self.peek() {
            self.at += 1;
        }
        if self.at == start {
            return Err(self.error("a value"));
        }
        Ok(())
    }

    /// Skips an object or array and validates its structure, using a fixed-size stack of brackets.
    fn skip_nested(&mut self) -> Result<(), HeaderError> {
        let mut open = [0u8; DEPTH_MAX];
        let mut depth = 0;
        loop {
            // A value begins here.
            self.skip_space();
            if let Some(bracket @ (b'{' | b'[')) = self.peek() {
                if depth == DEPTH_MAX {
                    return Err(self.error("less nesting"));
                }
                self.at += 1;
                open[depth] = bracket;
                depth += 1;
                if !self.take(closing(bracket)) {
                    if bracket == b'{' {
                        self.name()?;
                    }
                    continue;
                }
                depth -= 1;
            } else {
                self.scalar()?;
            }
            // A value has ended. Close the containers that end after it.
            loop {
                let Some(innermost) = depth.checked_sub(1) else {
                    return Ok(());
                };
                if self.take(b',') {
                    if open[innermost] == b'{' {
                        self.name()?;
                    }
                    break;
                }
                self.expect(closing(open[innermost]), "a comma or a closing bracket")?;
                depth = innermost;
            }
        }
    }

    fn scalar(&mut self) -> Result<(), HeaderError> {
        match self.peek() {
            Some(b'"') => {
                self.at += 1;
                self.string_tail().map(|_| ())
            }
            Some(b'n') => self.word(b"null"),
            Some(b't') => self.word(b"true"),
            Some(b'f') => self.word(b"false"),
            _ => self.number(),
        }
    }
}

fn closing(bracket: u8) -> u8 {
    if bracket == b'{' { b'}' } else { b']' }
}

/// Appends the unescaped string to `out`. An unpaired surrogate becomes U+FFFD. Returns `false` if
/// an escape is invalid.
pub(super) fn unescape(escaped: &str, out: &mut String) -> bool {
    let mut rest = escaped;
    while let Some(found) = find_either(rest.as_bytes(), 0, b'\\', b'\\') {
        out.push_str(&rest[..found]);
        let tail = &rest[found + 1..];
        let Some(kind) = tail.bytes().next() else {
            return false;
        };
        let plain = match kind {
            b'"' | b'\\' | b'/' => char::from(kind),
            b'b' => '\u{8}',
            b'f' => '\u{c}',
            b'n' => '\n',
            b'r' => '\r',
            b't' => '\t',
            b'u' => {
                let Some(unit) = hex_unit(&tail.as_bytes()[1..]) else {
                    return false;
                };
                let after = &tail[5..];
                rest = match surrogate_partner(unit, after) {
                    Some((pair, after)) => {
                        out.push(pair);
                        after
                    }
                    None => {
                        let alone = char::from_u32(unit);
                        out.push(alone.unwrap_or(char::REPLACEMENT_CHARACTER));
                        after
                    }
                };
                continue;
            }
            _ => return false,
        };
        out.push(plain);
        rest = &tail[1..];
    }
    out.push_str(rest);
    true
}

/// Combines a high surrogate with the `\uXXXX` escape that follows. Returns the character and the
/// remaining text.
fn surrogate_partner(unit: u32, after: &str) -> Option<(char, &str)> {
    if !(0xD800..0xDC00).contains(&unit) {
        return None;
    }
    let low = hex_unit(after.strip_prefix("\\u")?.as_bytes())?;
    if !(0xDC00..0xE000).contains(&low) {
        return None;
    }
    let pair = char::from_u32(0x10000 + ((unit - 0xD800) << 10) + (low - 0xDC00))?;
    Some((pair, &after[6..]))
}

/// Parses four hex digits.
fn hex_unit(digits: &[u8]) -> Option<u32> {
    let mut unit = 0;
    for digit in digits.first_chunk::<4>()? {
        let value = match digit {
            b'0'..=b'9' => digit - b'0',
            b'a'..=b'f' => digit - b'a' + 10,
            b'A'..=b'F' => digit - b'A' + 10,
            _ => return None,
        };
        unit = unit << 4 | u32::from(value);
    }
    Some(unit)
}

/// Returns the index of the first `a` or `b` at or after `at`. Scans eight bytes at a time, because
/// header strings are too short to repay the setup of a SIMD search.
fn find_either(text: &[u8], at: usize, a: u8, b: u8) -> Option<usize> {
    const ONES: u64 = 0x0101_0101_0101_0101;
    const TOPS: u64 = 0x8080_8080_8080_8080;
    // The lowest set bit of the result marks the first zero byte. Higher bits may be wrong.
    let zero_bytes = |word: u64| word.wrapping_sub(ONES) & !word & TOPS;
    let (all_a, all_b) = (ONES * u64::from(a), ONES * u64::from(b));
    let mut at = at;
    while let Some(chunk) = text.get(at..).and_then(|rest| rest.first_chunk::<8>()) {
        let word = u64::from_le_bytes(*chunk);
        let found = zero_bytes(word ^ all_a) | zero_bytes(word ^ all_b);
        if found != 0 {
            return Some(at + found.trailing_zeros() as usize / 8);
        }
        at += 8;
    }
    let tail = text.get(at..)?;
    let found = tail.iter().position(|byte| *byte == a || *byte == b)?;
    Some(at + found)
}

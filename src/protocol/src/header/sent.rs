//! The ext fields of an outgoing frame, encoded as JSON when they are added.

use std::fmt::{self, Display, Write};

use bytes::BufMut;
use serde::{Deserialize, Serialize};

/// Initial buffer capacity in bytes, which fits the fields of a send response.
const FIELDS_BYTES: usize = 256;

/// Ext fields as JSON: `"name":"value"`, separated by commas. Every value is a JSON string.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentExt(Vec<u8>);

impl SentExt {
    /// Creates an empty set of fields.
    pub fn new() -> SentExt {
        SentExt::default()
    }

    /// Adds a field. `value` is escaped, but `name` must not need escaping.
    pub fn push(&mut self, name: &str, value: impl Display) {
        debug_assert!(is_clean(name), "{name:?}");
        if self.0.is_empty() {
            self.0.reserve(FIELDS_BYTES)
        } else {
            self.0.push(b',')
        }
        self.0.push(b'"');
        self.0.extend_from_slice(name.as_bytes());
        self.0.extend_from_slice(b"\":\"");
        write!(Escaping(&mut self.0), "{value}").expect("writing into a Vec does not fail");
        self.0.push(b'"');
    }

    pub(crate) fn json(&self) -> &[u8] {
        &self.0
    }
}

/// A writer that escapes its input for a JSON string.
struct Escaping<'a>(&'a mut Vec<u8>);

impl Write for Escaping<'_> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        escape(self.0, text);
        Ok(())
    }
}

/// Appends a JSON string, quotes included.
pub(crate) fn write_string(out: &mut impl BufMut, text: &str) {
    out.put_u8(b'"');
    escape(out, text);
    out.put_u8(b'"');
}

/// Returns whether `text` needs no escaping in a JSON string.
fn is_clean(text: &str) -> bool {
    // There is no early exit, so that the compiler can vectorize the loop.
    !text.bytes().fold(false, |any, byte| any | is_escaped(byte))
}

fn is_escaped(byte: u8) -> bool {
    byte < 0x20 || byte == b'"' || byte == b'\\'
}

fn escape(out: &mut impl BufMut, text: &str) {
    if is_clean(text) {
        return out.put_slice(text.as_bytes());
    }
    for byte in text.bytes() {
        match byte {
            b'"' => out.put_slice(b"\\\""),
            b'\\' => out.put_slice(b"\\\\"),
            b'\n' => out.put_slice(b"\\n"),
            control if is_escaped(control) => {
                const DIGITS: &[u8; 16] = b"0123456789abcdef";
                out.put_slice(b"\\u00");
                out.put_u8(DIGITS[usize::from(control >> 4)]);
                out.put_u8(DIGITS[usize::from(control & 15)]);
            }
            plain => out.put_u8(plain),
        }
    }
}

//! Frame headers in the JSON and ROCKETMQ (binary) formats. [`Ext`] holds received ext fields, and
//! [`SentExt`] holds outgoing ext fields.

mod binary;
mod ext;
mod json;
mod scan;
mod sent;

use bytes::Bytes;

pub use ext::FieldValue;
pub use ext::{Ext, FieldError};
pub use sent::SentExt;

pub(super) use binary::read as read_binary;
pub(super) use json::read as read_json;
pub(super) use sent::write_string;

/// Maximum number of ext fields in a header. A typical request has about 20.
const FIELDS_MAX: usize = 1024;

/// The defect of a malformed header.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HeaderError {
    /// A JSON header lacks the described token at this byte offset.
    #[error("at byte {0}: {1} expected")]
    Expected(usize, &'static str),
    /// The described field at this byte offset exceeds a binary header.
    #[error("at byte {0}: {1} does not fit")]
    Truncated(usize, &'static str),
    /// A binary header has too many ext fields.
    #[error("more than {FIELDS_MAX} ext fields")]
    TooManyFields,
}

/// Bit of `flag` that marks a response.
pub const FLAG_RESPONSE: i32 = 1;
/// Bit of `flag` that marks a request without a response.
pub const FLAG_ONEWAY: i32 = 2;
/// `language` of the Java client, and the default if a header has none.
pub const LANGUAGE_JAVA: u8 = 0;
/// `language` of the C++ client, which needs a different format for some bodies.
pub const LANGUAGE_CPP: u8 = 1;
/// `language` of the Go client.
pub const LANGUAGE_GO: u8 = 9;
/// `language` for any value that RocketMQ does not define.
pub const LANGUAGE_OTHER: u8 = 7;

/// RocketMQ's language names, indexed by number.
const LANGUAGES: [&str; 14] = [
    "JAVA", "CPP", "DOTNET", "PYTHON", "DELPHI", "ERLANG", "RUBY", "OTHER", "HTTP", "GO", "PHP",
    "OMS", "RUST", "NODE_JS",
];

/// Returns the number of a language, or [`LANGUAGE_OTHER`] for an unknown name.
pub fn language_number(name: &str) -> u8 {
    let known = LANGUAGES.iter().position(|known| *known == name);
    known.map_or(LANGUAGE_OTHER, |number| number as u8)
}

/// Returns the name of a language, or `OTHER` for an unknown number.
pub fn language_name(number: u8) -> &'static str {
    LANGUAGES.get(usize::from(number)).unwrap_or(&"OTHER")
}

/// A valid UTF-8 string that shares the receive buffer, unless it had to be unescaped.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Text(Bytes);

impl Text {
    /// Returns the string. Each call validates the UTF-8 again, because the crate uses no unsafe
    /// code.
    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).expect("a Text is made from UTF-8 only")
    }

    /// Wraps an owned string without copying it.
    pub fn from_string(text: String) -> Text {
        Text(Bytes::from(text.into_bytes()))
    }

    /// Wraps a static string.
    pub const fn from_static(text: &'static str) -> Text {
        Text(Bytes::from_static(text.as_bytes()))
    }

    /// Wraps a part of a buffer. Invalid UTF-8 is replaced with U+FFFD.
    fn from_bytes(bytes: Bytes) -> Text {
        if std::str::from_utf8(&bytes).is_ok() {
            Text(bytes)
        } else {
            Text::from_string(String::from_utf8_lossy(&bytes).into_owned())
        }
    }
}

impl std::fmt::Debug for Text {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Debug::fmt(self.as_str(), f)
    }
}

/// A decoded header. Unknown keys are ignored, and missing numbers are 0.
#[derive(Clone, Debug, Default)]
pub struct Header {
    /// Request or response code.
    pub code: i32,
    /// The sender's language, such as [`LANGUAGE_JAVA`].
    pub language: u8,
    /// Ordinal of the sender's RocketMQ version.
    pub version: i32,
    /// Request id, which the response repeats.
    pub opaque: i32,
    /// Bit set of [`FLAG_RESPONSE`] and [`FLAG_ONEWAY`].
    pub flag: i32,
    /// Human-readable status or error message.
    pub remark: Option<Text>,
    /// The `extFields`, which hold the parameters.
    pub ext: Ext,
}

impl Header {
    /// Returns whether the frame is a response.
    pub fn is_response(&self) -> bool {
        self.flag & FLAG_RESPONSE != 0
    }

    /// Returns whether the frame is a request that expects no response.
    pub fn is_oneway(&self) -> bool {
        self.flag & FLAG_ONEWAY != 0
    }
}

#[cfg(test)]
mod tests;

//! The ext fields of a received header, as string names and values.

use std::fmt;

use bytes::Bytes;
use smallvec::SmallVec;

/// The ext fields of a received header, in wire order. JSON numbers and booleans are kept as their
/// literal text.
///
/// Strings without escapes stay in the receive buffer. Unescaped strings share one owned buffer, so
/// a typical header needs at most one allocation.
#[derive(Clone, Default)]
pub struct Ext {
    /// The receive buffer, which holds the fields that needed no copy.
    source: Bytes,
    /// The buffer that holds the fields which had to be copied.
    owned: String,
    fields: SmallVec<Field, 16>,
}

/// The location of a string.
#[derive(Clone, Copy)]
pub(super) enum Span {
    /// A range of the receive buffer, already validated as UTF-8.
    Source { start: u32, end: u32 },
    /// A range of the owned buffer.
    Owned { start: u32, end: u32 },
}

impl Span {
    fn len(self) -> usize {
        let (Span::Source { start, end } | Span::Owned { start, end }) = self;
        (end - start) as usize
    }
}

#[derive(Clone, Copy)]
struct Field {
    name: Span,
    value: Span,
}

/// An ext field is missing or malformed. The client gets `SYSTEM_ERROR`, as from RocketMQ.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FieldError {
    /// The named field is required but absent.
    #[error("the custom field <{0}> is null")]
    Missing(&'static str),
    /// A field's value does not have the expected type.
    #[error("the custom field <{field}> is not a {wanted}: {found}")]
    Unreadable {
        /// Field name.
        field: &'static str,
        /// The type that the field's value should have.
        wanted: &'static str,
        /// The start of the malformed value.
        found: String,
    },
}

/// Maximum number of characters of a malformed value that an error quotes.
const QUOTED_CHARS_MAX: usize = 64;

impl FieldError {
    /// Returns the error for a value that is not of the `wanted` type. A long value is shortened.
    pub fn unreadable(field: &'static str, wanted: &'static str, found: &str) -> FieldError {
        FieldError::Unreadable {
            field,
            wanted,
            found: found.chars().take(QUOTED_CHARS_MAX).collect(),
        }
    }
}

impl Ext {
    /// Creates an empty set of fields.
    pub fn new() -> Ext {
        Ext::default()
    }

    /// Creates an empty set of fields whose spans will point into `source`.
    pub(super) fn within(source: Bytes) -> Ext {
        Ext {
            source,
            ..Ext::default()
        }
    }

    /// Lets `write` append to the owned buffer, and returns the span of the appended string.
    pub(super) fn own(&mut self, write: impl FnOnce(&mut String)) -> Span {
        let offset = |len: usize| u32::try_from(len).expect("ext fields together below 4 GiB");
        let start = offset(self.owned.len());
        write(&mut self.owned);
        let end = offset(self.owned.len());
        Span::Owned { start, end }
    }

    pub(super) fn push_spans(&mut self, name: Span, value: Span) {
        self.fields.push(Field { name, value });
    }

    /// Returns the number of fields, including repeated names.
    pub fn len(&self) -> usize {
        self.fields.len()
    }

    /// Returns whether there are no fields.
    pub fn is_empty(&self) -> bool {
        self.fields.is_empty()
    }

    /// Iterates over the names and values in wire order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.fields
            .iter()
            .map(|field| (self.str_of(field.name), self.str_of(field.value)))
    }

    /// Like [`Ext::iter`], but yields the names as bytes, which can be compared without UTF-8
    /// validation. A value is validated only when the caller reads it.
    pub fn raw_fields(&self) -> impl Iterator<Item = (&[u8], FieldValue<'_>)> {
        self.fields.iter().map(|field| {
            let value = FieldValue {
                ext: self,
                span: field.value,
            };
            (self.bytes_of(field.name), value)
        })
    }

    /// Returns a field's value, which may be empty. If the name is repeated, the last value wins.
    pub fn text(&self, name: &str) -> Option<&str> {
        self.value(name).map(FieldValue::text)
    }

    fn value(&self, name: &str) -> Option<FieldValue<'_>> {
        let mut fields = self.fields.iter().rev();
        let field = fields.find(|field| {
            field.name.len() == name.len() && self.bytes_of(field.name) == name.as_bytes()
        })?;
        let span = field.value;
        Some(FieldValue { ext: self, span })
    }

    /// Returns the value of a required field.
    ///
    /// # Errors
    ///
    /// Fails if the field is absent.
    pub fn required(&self, name: &'static str) -> Result<&str, FieldError> {
        self.text(name).ok_or(FieldError::Missing(name))
    }

    /// Parses an optional 32-bit integer field.
    ///
    /// # Errors
    ///
    /// Fails if the field is present but is not such an integer.
    pub fn i32(&self, name: &'static str) -> Result<Option<i32>, FieldError> {
        self.value(name).map(|value| value.i32(name)).transpose()
    }

    /// Parses an optional 64-bit integer field.
    ///
    /// # Errors
    ///
    /// Fails if the field is present but is not such an integer.
    pub fn i64(&self, name: &'static str) -> Result<Option<i64>, FieldError> {
        self.value(name).map(|value| value.i64(name)).transpose()
    }

    /// Parses an optional boolean field: `true` or `false` in any case, or `1` or `0` as the C++
    /// client sends.
    ///
    /// # Errors
    ///
    /// Fails if the field has any other value.
    pub fn bool(&self, name: &'static str) -> Result<Option<bool>, FieldError> {
        self.value(name).map(|value| value.bool(name)).transpose()
    }

    /// Parses a required 32-bit integer field.
    ///
    /// # Errors
    ///
    /// Fails if the field is absent or is not such an integer.
    pub fn required_i32(&self, name: &'static str) -> Result<i32, FieldError> {
        self.i32(name)?.ok_or(FieldError::Missing(name))
    }

    /// Parses a required 64-bit integer field.
    ///
    /// # Errors
    ///
    /// Fails if the field is absent or is not such an integer.
    pub fn required_i64(&self, name: &'static str) -> Result<i64, FieldError> {
        self.i64(name)?.ok_or(FieldError::Missing(name))
    }

    fn bytes_of(&self, span: Span) -> &[u8] {
        match span {
            Span::Source { start, end } => &self.source[start as usize..end as usize],
            Span::Owned { start, end } => &self.owned.as_bytes()[start as usize..end as usize],
        }
    }

    fn str_of(&self, span: Span) -> &str {
        match span {
            Span::Source { start, end } => {
                std::str::from_utf8(&self.source[start as usize..end as usize])
                    .expect("spans are validated as UTF-8 when they are created")
            }
            Span::Owned { start, end } => &self.owned[start as usize..end as usize],
        }
    }
}

/// A field value that has not been parsed yet.
#[derive(Clone, Copy)]
pub struct FieldValue<'a> {
    ext: &'a Ext,
    span: Span,
}

impl<'a> FieldValue<'a> {
    /// Returns the value as text.
    pub fn text(self) -> &'a str {
        self.ext.str_of(self.span)
    }

    pub(crate) fn bytes(self) -> &'a [u8] {
        self.ext.bytes_of(self.span)
    }

    /// Parses the value as a decimal number.
    ///
    /// # Errors
    ///
    /// Fails, and names `field`, if the value is not a 32-bit integer.
    pub fn i32(self, field: &'static str) -> Result<i32, FieldError> {
        plain_number(self.ext.bytes_of(self.span))
            .and_then(|number| i32::try_from(number).ok())
            .or_else(|| self.text().parse().ok())
            .ok_or_else(|| FieldError::unreadable(field, "32-bit integer", self.text()))
    }

    /// Parses the value as a decimal number.
    ///
    /// # Errors
    ///
    /// Fails, and names `field`, if the value is not a 64-bit integer.
    pub fn i64(self, field: &'static str) -> Result<i64, FieldError> {
        plain_number(self.ext.bytes_of(self.span))
            .or_else(|| self.text().parse().ok())
            .ok_or_else(|| FieldError::unreadable(field, "64-bit integer", self.text()))
    }

    /// Parses `1`, `0`, `true` or `false`, in any case.
    ///
    /// # Errors
    ///
    /// Fails, and names `field`, for every other value.
    pub fn bool(self, field: &'static str) -> Result<bool, FieldError> {
        let text = self.text();
        if text == "1" || text.eq_ignore_ascii_case("true") {
            Ok(true)
        } else if text == "0" || text.eq_ignore_ascii_case("false") {
            Ok(false)
        } else {
            Err(FieldError::unreadable(field, "boolean", text))
        }
    }
}

/// Fast path that parses 1 to 18 ASCII digits without UTF-8 validation. Returns `None` otherwise.
pub(super) fn plain_number(digits: &[u8]) -> Option<i64> {
    if digits.is_empty() || digits.len() > 18 {
        return None;
    }
    let mut number = 0;
    for digit in digits {
        if !digit.is_ascii_digit() {
            return None;
        }
        number = number * 10 + i64::from(digit - b'0');
    }
    Some(number)
}

impl PartialEq for Ext {
    fn eq(&self, other: &Ext) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for Ext {}

impl fmt::Debug for Ext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

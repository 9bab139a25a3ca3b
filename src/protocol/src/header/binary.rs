//! Decoder of the ROCKETMQ (binary) header format. There is no encoder, because every client
//! accepts JSON and one client accepts only JSON.

use bytes::Bytes;

use super::ext::Span;
use super::{Ext, FIELDS_MAX, Header, HeaderError, Text};

/// Decodes a ROCKETMQ header. `code` has 16 bits in this format, so the POP codes arrive truncated.
/// Empty strings count as absent, and bytes after the ext fields are ignored.
///
/// # Errors
///
/// Returns the malformed field and its byte offset.
pub(crate) fn read(bytes: Bytes) -> Result<Header, HeaderError> {
    let mut cursor = Cursor {
        bytes: &bytes,
        at: 0,
    };
    let code = i32::from(i16::from_be_bytes(cursor.array("the code")?));
    let [language] = cursor.array("the language")?;
    let version = i32::from(i16::from_be_bytes(cursor.array("the version")?));
    let opaque = i32::from_be_bytes(cursor.array("opaque")?);
    let flag = i32::from_be_bytes(cursor.array("the flag")?);
    let remark = cursor.long_text("the remark")?;
    let remark = (remark.0 < remark.1).then(|| Text::from_bytes(bytes.slice(remark.0..remark.1)));
    let (start, end) = cursor.long_text("the ext fields")?;
    let mut fields = Cursor {
        bytes: &bytes[..end],
        at: start,
    };
    let mut ext = Ext::within(bytes.clone());
    while fields.at < end {
        let name = fields.short_text("an ext field's name")?;
        let value = fields.long_text("an ext field's value")?;
        if ext.len() == FIELDS_MAX {
            return Err(HeaderError::TooManyFields);
        }
        if name.0 < name.1 && value.0 < value.1 {
            let name = span(&mut ext, &bytes, name);
            let value = span(&mut ext, &bytes, value);
            ext.push_spans(name, value);
        }
    }
    Ok(Header {
        code,
        language,
        version,
        opaque,
        flag,
        remark,
        ext,
    })
}

/// Returns the span of a string. Invalid UTF-8 is copied, with replacement characters.
fn span(ext: &mut Ext, bytes: &[u8], (start, end): (usize, usize)) -> Span {
    if std::str::from_utf8(&bytes[start..end]).is_ok() {
        return Span::Source {
            start: start as u32,
            end: end as u32,
        };
    }
    let text = String::from_utf8_lossy(&bytes[start..end]);
    ext.own(|owned| owned.push_str(&text))
}

struct Cursor<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl Cursor<'_> {
    fn array<const N: usize>(&mut self, what: &'static str) -> Result<[u8; N], HeaderError> {
        let (start, end) = self.range(Some(N), what)?;
        let mut field = [0; N];
        field.copy_from_slice(&self.bytes[start..end]);
        Ok(field)
    }

    /// Returns the range of a string with a 32-bit length prefix.
    fn long_text(&mut self, what: &'static str) -> Result<(usize, usize), HeaderError> {
        let len = i32::from_be_bytes(self.array(what)?);
        self.range(usize::try_from(len).ok(), what)
    }

    /// Returns the range of a string with a 16-bit length prefix.
    fn short_text(&mut self, what: &'static str) -> Result<(usize, usize), HeaderError> {
        let len = i16::from_be_bytes(self.array(what)?);
        self.range(usize::try_from(len).ok(), what)
    }

    /// Returns the range of the next `len` bytes. `None` stands for a negative length, which fails.
    fn range(
        &mut self,
        len: Option<usize>,
        what: &'static str,
    ) -> Result<(usize, usize), HeaderError> {
        let start = self.at;
        let end = len.and_then(|len| start.checked_add(len));
        match end.filter(|end| *end <= self.bytes.len()) {
            Some(end) => {
                self.at = end;
                Ok((start, end))
            }
            None => Err(HeaderError::Truncated(start, what)),
        }
    }
}

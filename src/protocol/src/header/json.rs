//! Decoder of the JSON header format.

use std::borrow::Cow;

use bytes::Bytes;

use super::ext::{Span, plain_number};
use super::scan::{Scanner, Token, Value, unescape};
use super::{Ext, FIELDS_MAX, Header, HeaderError, LANGUAGE_OTHER, SentExt, Text, language_number};

/// Decodes a JSON header. Invalid UTF-8 is replaced, as in RocketMQ.
///
/// # Errors
///
/// Returns the expected token and its byte offset.
pub(crate) fn read(bytes: Bytes) -> Result<Header, HeaderError> {
    let source = if std::str::from_utf8(&bytes).is_ok() {
        bytes
    } else {
        Bytes::from(String::from_utf8_lossy(&bytes).into_owned())
    };
    let mut reader = Reader {
        scanner: Scanner::new(&source),
        source: &source,
        header: Header::default(),
    };
    reader.header()?;
    Ok(reader.header)
}

struct Reader<'a> {
    scanner: Scanner<'a>,
    source: &'a Bytes,
    header: Header,
}

impl<'a> Reader<'a> {
    fn header(&mut self) -> Result<(), HeaderError> {
        self.scanner.expect(b'{', "an object")?;
        self.members(Self::member)?;
        self.scanner.end()
    }

    /// Parses the members of an object whose opening brace has been consumed.
    fn members(
        &mut self,
        mut member: impl FnMut(&mut Self, (Token, bool)) -> Result<(), HeaderError>,
    ) -> Result<(), HeaderError> {
        if self.scanner.take(b'}') {
            return Ok(());
        }
        loop {
            let name = self.scanner.name()?;
            member(self, name)?;
            if !self.scanner.take(b',') {
                return self.scanner.expect(b'}', "a comma or a closing bracket");
            }
        }
    }

    /// Parses one member of the header. If a name is repeated, the last value wins.
    fn member(&mut self, name: (Token, bool)) -> Result<(), HeaderError> {
        let (token, escaped) = name;
        let source: &'a Bytes = self.source;
        let name = if escaped {
            Cow::Owned(self.unescaped(token)?.into_bytes())
        } else {
            Cow::Borrowed(&source[token.start..token.end])
        };
        match &*name {
            b"code" => self.header.code = self.number()?,
            b"flag" => self.header.flag = self.number()?,
            b"opaque" => self.header.opaque = self.number()?,
            b"version" => self.header.version = self.number()?,
            b"language" => self.header.language = self.language()?,
            b"remark" => self.header.remark = self.remark()?,
            b"extFields" => self.ext()?,
            _ => {
                self.scanner.value()?;
            }
        }
        Ok(())
    }

    /// Parses a 32-bit integer, which may be quoted. Null is 0.
    fn number(&mut self) -> Result<i32, HeaderError> {
        let token = match self.scanner.value()? {
            Value::Null => return Ok(0),
            Value::Literal(token) | Value::String { token, .. } => token,
        };
        plain_number(&self.source[token.start..token.end])
            .and_then(|number| i32::try_from(number).ok())
            .or_else(|| self.str_of(token).trim().parse().ok())
            .ok_or_else(|| self.scanner.error("a 32-bit integer before this byte"))
    }

    fn language(&mut self) -> Result<u8, HeaderError> {
        let token = match self.scanner.value()? {
            Value::Null => return Ok(0),
            Value::Literal(token) | Value::String { token, .. } => token,
        };
        let text = self.str_of(token);
        let first = text.bytes().next();
        if first.is_some_and(|first| first.is_ascii_digit()) {
            return Ok(text.parse().unwrap_or(LANGUAGE_OTHER));
        }
        Ok(language_number(text))
    }

    fn remark(&mut self) -> Result<Option<Text>, HeaderError> {
        Ok(match self.scanner.value()? {
            Value::Null => None,
            Value::String {
                token,
                escaped: true,
            } => Some(Text::from_string(self.unescaped(token)?)),
            Value::Literal(token) | Value::String { token, .. } => {
                let part = self.source.slice(token.start..token.end);
                Some(Text::from_bytes(part))
            }
        })
    }

    fn ext(&mut self) -> Result<(), HeaderError> {
        self.header.ext = Ext::new();
        if !self.scanner.take(b'{') {
            return match self.scanner.value()? {
                Value::Null => Ok(()),
                _ => Err(self
                    .scanner
                    .error("an object of ext fields before this byte")),
            };
        }
        self.header.ext = Ext::within(self.source.clone());
        self.members(Self::field)
    }

    fn field(&mut self, (name, name_escaped): (Token, bool)) -> Result<(), HeaderError> {
        let (value, value_escaped) = match self.scanner.value()? {
            Value::Null => return Ok(()),
            Value::String { token, escaped } => (token, escaped),
            Value::Literal(token) => (token, false),
        };
        if self.header.ext.len() == FIELDS_MAX {
            return Err(self.scanner.error("fewer ext fields"));
        }
        let name = self.span(name, name_escaped)?;
        let value = self.span(value, value_escaped)?;
        self.header.ext.push_spans(name, value);
        Ok(())
    }

    fn span(&mut self, token: Token, escaped: bool) -> Result<Span, HeaderError> {
        if !escaped {
            return Ok(Span::Source {
                start: token.start as u32,
                end: token.end as u32,
            });
        }
        let text = source_str(self.source, token);
        let mut whole = true;
        let span = self.header.ext.own(|owned| {
            owned.reserve(text.len());
            whole = unescape(text, owned);
        });
        if whole {
            Ok(span)
        } else {
            Err(self
                .scanner
                .error("a string with valid escapes before this byte"))
        }
    }

    fn str_of(&self, token: Token) -> &'a str {
        source_str(self.source, token)
    }

    fn unescaped(&self, token: Token) -> Result<String, HeaderError> {
        let mut text = String::new();
        if unescape(self.str_of(token), &mut text) {
            Ok(text)
        } else {
            Err(self
                .scanner
                .error("a string with valid escapes before this byte"))
        }
    }
}

fn source_str(source: &Bytes, token: Token) -> &str {
    std::str::from_utf8(&source[token.start..token.end])
        .expect("tokens end at ASCII characters of a text that was checked to be UTF-8")
}

impl SentExt {
    /// Returns the fields as a receiver would decode them. There must be at most 1,024 fields.
    pub fn received(&self) -> Ext {
        let header = [b"{\"extFields\":{", self.json(), b"}}"].concat();
        read(header.into()).expect("the fields are valid JSON").ext
    }
}

//! Message properties and the tag hash.

/// Separator between a property's name and its value.
const NAME_END: u8 = 1;
/// Separator between two properties.
const PROPERTY_END: u8 = 2;

/// Encoded message properties: a sequence of `name 0x01 value 0x02`.
///
/// A fragment is skipped if it lacks a separator, a name or a value, or is not UTF-8. If a name is
/// repeated, the last value wins.
#[derive(Clone, Copy, Debug)]
pub struct Properties<'a>(pub &'a [u8]);

/// The properties that the send path needs, as extracted by [`Properties::hot`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HotProperties<'a> {
    /// Value of the message's `TAGS` property.
    pub tags: Option<&'a str>,
    /// Value of the message's `UNIQ_KEY` property.
    pub unique_key: Option<&'a str>,
    /// Value of the message's `KEYS` property.
    pub keys: Option<&'a str>,
    /// Value of the message's `DELAY` property.
    pub delay: Option<&'a str>,
}

impl<'a> HotProperties<'a> {
    /// Returns the keys by which the message can be looked up: `UNIQ_KEY`, then each word of
    /// `KEYS`.
    pub fn all_keys(&self) -> impl Iterator<Item = &'a str> + use<'a> {
        let keys = self.keys.unwrap_or_default().split(' ');
        self.unique_key
            .into_iter()
            .chain(keys.filter(|key| !key.is_empty()))
    }
}

impl<'a> Properties<'a> {
    /// Returns the last value of the named property.
    pub fn value(&self, name: &str) -> Option<&'a str> {
        Fragments(self.0)
            .filter(|(found, _)| *found == name.as_bytes())
            .filter_map(|(_, value)| std::str::from_utf8(value).ok())
            .last()
    }

    /// Parses the last value of the named property. Returns `None` if it is absent or not a valid
    /// `T`.
    pub fn number<T: std::str::FromStr>(&self, name: &str) -> Option<T> {
        self.value(name)?.parse().ok()
    }

    /// Iterates over the names and values in order, including repeated names.
    pub fn iter(&self) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a> {
        Fragments(self.0).filter_map(|(name, value)| {
            Some((
                std::str::from_utf8(name).ok()?,
                std::str::from_utf8(value).ok()?,
            ))
        })
    }

    /// Extracts `TAGS`, `UNIQ_KEY`, `KEYS` and `DELAY` in one pass.
    pub fn hot(&self) -> HotProperties<'a> {
        let mut hot = HotProperties::default();
        for (name, value) in Fragments(self.0) {
            let place = match name {
                b"TAGS" => &mut hot.tags,
                b"UNIQ_KEY" => &mut hot.unique_key,
                b"KEYS" => &mut hot.keys,
                b"DELAY" => &mut hot.delay,
                _ => continue,
            };
            if let Ok(value) = std::str::from_utf8(value) {
                *place = Some(value);
            }
        }
        hot
    }
}

/// Iterator over the well-formed name and value pairs of encoded properties.
struct Fragments<'a>(&'a [u8]);

impl<'a> Iterator for Fragments<'a> {
    type Item = (&'a [u8], &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        while !self.0.is_empty() {
            let end = memchr::memchr(PROPERTY_END, self.0).unwrap_or(self.0.len());
            let fragment = &self.0[..end];
            self.0 = self.0.get(end + 1..).unwrap_or_default();
            // Names are short, so a plain loop is faster than a SIMD search.
            let Some(name_end) = fragment.iter().position(|byte| *byte == NAME_END) else {
                continue;
            };
            let (name, value) = (&fragment[..name_end], &fragment[name_end + 1..]);
            if !name.is_empty() && !value.is_empty() {
                return Some((name, value));
            }
        }
        None
    }
}

/// Appends one property, first adding the final separator that older clients omit.
///
/// RocketMQ cannot escape separators, so 0x01 and 0x02 are removed from `name`, and 0x02 from
/// `value`.
pub fn push_property(out: &mut Vec<u8>, name: &str, value: &str) {
    if out.last().is_some_and(|last| *last != PROPERTY_END) {
        out.push(PROPERTY_END);
    }
    push_clean(out, name, NAME_END);
    out.push(NAME_END);
    push_clean(out, value, PROPERTY_END);
    out.push(PROPERTY_END);
}

fn push_clean(out: &mut Vec<u8>, text: &str, end: u8) {
    let is_end = |byte: u8| byte == end || byte == PROPERTY_END;
    // There is no early exit, so that the compiler can vectorize the loop.
    if text.bytes().fold(false, |any, byte| any | is_end(byte)) {
        out.extend(text.bytes().filter(|byte| !is_end(*byte)))
    } else {
        out.extend_from_slice(text.as_bytes())
    }
}

/// Returns Java's `String.hashCode` of a tag, sign-extended, or 0 if there is no tag.
pub fn tags_code(tags: Option<&str>) -> i64 {
    let hash = tags.unwrap_or("").encode_utf16().fold(0i32, |hash, unit| {
        hash.wrapping_mul(31).wrapping_add(i32::from(unit))
    });
    i64::from(hash)
}

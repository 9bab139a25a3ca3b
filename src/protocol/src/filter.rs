//! Subscription filters, which select messages by tag hash or by SQL92 expression.

use std::sync::Arc;

use super::message::tags_code;
use super::sql::Sql;

/// Separator of the tags in an expression.
const SEPARATOR: &str = "||";

/// A compiled subscription expression. Clones are cheap.
///
/// Tags are matched by hash code, as in RocketMQ. A message with a colliding tag passes, and the
/// client drops it after comparing the tags. The codes are computed from the expression, because
/// one client sends incorrect codes.
#[derive(Clone, Debug, PartialEq)]
pub enum Filter {
    /// Matches every message.
    All,
    /// Matches the listed tag codes, which are sorted. If all tags are blank the list is empty and
    /// matches nothing, as in RocketMQ. The list is shared because many long polls may use it.
    Codes(Arc<[i32]>),
    /// Matches the messages whose properties satisfy an SQL92 expression.
    Sql(Arc<Sql>),
}

/// A tag expression consists only of separators. The client gets `SUBSCRIPTION_PARSE_FAILED`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the tag expression contains only separators")]
pub struct TagFilterError;

/// Returns whether a tag expression selects a message with this tag, comparing texts and not
/// hashes.
pub fn lists_tag(expression: &str, tag: Option<&str>) -> bool {
    matches!(expression, "" | "*")
        || expression
            .split(SEPARATOR)
            .any(|part| Some(part.trim()) == tag)
}

impl Filter {
    /// Compiles a tag expression. `*` and the empty string match every message. Otherwise the
    /// expression is split at `||`, each tag is trimmed, and blank tags are dropped.
    ///
    /// # Errors
    ///
    /// Fails if the expression consists only of separators.
    pub fn tags(expression: &str) -> Result<Filter, TagFilterError> {
        if expression.is_empty() || expression == "*" {
            return Ok(Filter::All);
        }
        let mut parts = expression.split(SEPARATOR);
        if parts.clone().all(str::is_empty) {
            return Err(TagFilterError);
        }
        let mut codes = Vec::new();
        for tag in parts.by_ref().map(str::trim).filter(|tag| !tag.is_empty()) {
            codes.push(tags_code(Some(tag)) as i32);
        }
        codes.sort_unstable();
        codes.dedup();
        Ok(Filter::Codes(codes.into()))
    }

    /// Returns whether a message with this tags code can match. A message without a tag has code 0.
    /// An SQL92 filter returns `true`, because it is evaluated on the properties later.
    pub fn matches(&self, code: i64) -> bool {
        match self {
            Filter::All | Filter::Sql(_) => true,
            Filter::Codes(codes) => codes.binary_search(&(code as i32)).is_ok(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn code(tag: &str) -> i64 {
        tags_code(Some(tag))
    }

    #[test]
    fn a_star_and_an_empty_expression_match_every_message() {
        for expression in ["*", ""] {
            let filter = Filter::tags(expression).unwrap();
            assert!(filter.matches(code("A")) && filter.matches(0));
        }
    }

    #[test]
    fn tags_are_trimmed_and_blank_ones_dropped() {
        let filter = Filter::tags("TagA ||TagB|| ||").unwrap();
        for (tag, wanted) in [("TagA", true), ("TagB", true), ("TagC", false)] {
            assert_eq!(filter.matches(code(tag)), wanted, "{tag}");
        }
        assert!(!filter.matches(0), "a message without a tag");
    }

    #[test]
    fn separators_alone_are_an_error_and_blank_tags_match_nothing() {
        assert_eq!(Filter::tags("||"), Err(TagFilterError));
        assert_eq!(Filter::tags("||||"), Err(TagFilterError));
        let blank = Filter::tags(" || ").unwrap();
        assert!(!blank.matches(0) && !blank.matches(code("A")));
    }

    #[test]
    fn a_star_among_tags_is_a_tag() {
        let filter = Filter::tags("* || A").unwrap();
        assert!(filter.matches(code("*")) && !filter.matches(code("B")));
    }

    #[test]
    fn codes_are_compared_as_32_bits() {
        let filter = Filter::tags("polygenelubricants").unwrap();
        assert_eq!(code("polygenelubricants"), i64::from(i32::MIN));
        assert!(filter.matches(0x8000_0000), "not sign-extended");
    }

    #[test]
    fn tags_with_the_same_hash_both_pass() {
        assert_eq!(code("Aa"), code("BB"));
        assert!(Filter::tags("Aa").unwrap().matches(code("BB")));
    }
}

//! Subscription filters, which select messages by tag hash or by SQL92 expression.

use std::sync::Arc;

use super::message::{Properties, tags_code};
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
    /// The filter of a member whose group has other filters too.
    Disputed(Arc<Dispute>),
}

/// The filters of the members that share the offsets of a topic. None of them is a dispute itself.
#[derive(Clone, Debug, PartialEq)]
pub struct Dispute {
    /// The filter of the reading member. If that member is unknown, each filter that it may have.
    pub own: Vec<Filter>,
    /// The filters of the other members.
    pub others: Vec<Filter>,
    /// The verdict about a message that no member matches.
    unwanted: Verdict,
}

/// The effect of a message on a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The read returns the message.
    Take,
    /// The read moves past the message.
    Skip,
    /// The read ends before the message, because only another member may want it.
    Stop,
}

impl Dispute {
    fn all(&self) -> impl Iterator<Item = &Filter> {
        self.own.iter().chain(&self.others)
    }

    fn verdict(&self, of: impl Fn(&Filter) -> Verdict) -> Verdict {
        let takes = |filter| of(filter) == Verdict::Take;
        if self.own.iter().all(takes) {
            Verdict::Take
        } else if self.all().any(takes) {
            Verdict::Stop
        } else {
            self.unwanted
        }
    }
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
    /// Returns the filter of a member that shares its offsets. See [`Dispute`].
    pub fn disputed(own: Vec<Filter>, others: Vec<Filter>) -> Filter {
        let unwanted = Verdict::Skip;
        Filter::Disputed(
            Dispute {
                own,
                others,
                unwanted,
            }
            .into(),
        )
    }

    /// Returns the filter for the retries of a pop. A retry has matched once, so none is skipped. It
    /// is left to a member that matches, because the Java client acknowledges any other message.
    pub fn for_retries(&self) -> Filter {
        let Filter::Disputed(dispute) = self else {
            return Filter::All;
        };
        let unwanted = Verdict::Take;
        Filter::Disputed(
            Dispute {
                unwanted,
                ..Dispute::clone(dispute)
            }
            .into(),
        )
    }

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

    /// Returns the number of SQL92 comparisons for each message. If it is not 0, only
    /// [`Filter::by_properties`] decides about a message.
    pub fn comparisons(&self) -> usize {
        match self {
            Filter::All | Filter::Codes(_) => 0,
            Filter::Sql(sql) => sql.comparisons().max(1),
            Filter::Disputed(dispute) => dispute.all().map(Filter::comparisons).sum(),
        }
    }

    /// Decides about a message by its tags code, which is 0 without a tag. An SQL92 filter takes
    /// every message, because it is evaluated on the properties later.
    #[inline]
    pub fn by_tag(&self, code: i64) -> Verdict {
        match self {
            Filter::Codes(codes) if codes.binary_search(&(code as i32)).is_err() => Verdict::Skip,
            Filter::All | Filter::Codes(_) | Filter::Sql(_) => Verdict::Take,
            Filter::Disputed(dispute) => dispute.verdict(|filter| filter.by_tag(code)),
        }
    }

    /// Decides about a message by its properties.
    pub fn by_properties(&self, properties: Properties<'_>) -> Verdict {
        match self {
            Filter::Sql(sql) if !sql.matches(properties) => Verdict::Skip,
            Filter::All | Filter::Sql(_) => Verdict::Take,
            Filter::Codes(_) => self.by_tag(tags_code(properties.hot().tags)),
            Filter::Disputed(dispute) => dispute.verdict(|filter| filter.by_properties(properties)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn code(tag: &str) -> i64 {
        tags_code(Some(tag))
    }

    impl Filter {
        fn matches(&self, code: i64) -> bool {
            self.by_tag(code) == Verdict::Take
        }
    }

    #[test]
    fn a_read_stops_before_a_message_that_only_another_member_may_want() {
        use Verdict::{Skip, Stop, Take};
        let parse = |text: &str| match text.contains('=') {
            true => Filter::Sql(Sql::parse(text).unwrap().into()),
            false => Filter::tags(text).unwrap(),
        };
        // The last column has the verdicts about the tags A, B and C.
        for (own, others, expected) in [
            (&["A"][..], &["A||B"][..], [Take, Stop, Skip]),
            (&["A||B"], &["A"], [Take, Take, Skip]),
            (&["A"], &["*"], [Take, Stop, Stop]),
            (&["A", "A||B"], &[], [Take, Stop, Skip]),
            (&["TAGS = 'A'"], &["C"], [Take, Skip, Stop]),
            (&["A"], &["TAGS = 'B'"], [Take, Stop, Skip]),
        ] {
            let [own, others] = [own, others].map(|all| all.iter().copied().map(parse).collect());
            let filter = Filter::disputed(own, others);
            let of =
                |tag| filter.by_properties(Properties(format!("TAGS\x01{tag}\x02").as_bytes()));
            assert_eq!(["A", "B", "C"].map(of), expected, "{filter:?}");
            if filter.comparisons() == 0 {
                assert_eq!(
                    ["A", "B", "C"].map(|tag| filter.by_tag(code(tag))),
                    expected
                );
            }
        }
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

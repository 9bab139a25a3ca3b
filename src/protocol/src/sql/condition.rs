//! The syntax tree of an SQL92 expression, and its evaluation in RocketMQ's three-valued logic.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::str::FromStr;

#[derive(Debug, PartialEq)]
pub enum Condition {
    Any(Vec<Condition>),
    All(Vec<Condition>),
    Not(Box<Condition>),
    /// True if the ordering of the left and right operands is in the list.
    Compare(Operand, &'static [Ordering], Operand),
    IsNull(Operand),
    In(Operand, BTreeSet<String>),
    /// Tests whether a string contains a substring, or with `false` whether it does not. Both forms
    /// are false for a missing string or an empty substring.
    Has(Operand, Place, String, bool),
    /// `TRUE`, `FALSE`, or a bare property, which is never true.
    Alone(Operand),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Place {
    Start,
    End,
    Anywhere,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Operand {
    /// A property, identified by its index in the values extracted from a message.
    Property(usize),
    Text(String),
    Constant(Value<'static>),
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Value<'a> {
    Text(&'a str),
    Integer(i64),
    Float(f64),
    Boolean(bool),
}

/// A string cannot be converted to the type that it is compared with. The message then does not
/// match, regardless of the rest of the expression.
pub struct WrongType;

/// The result of an evaluation. `None` is SQL's UNKNOWN.
type Truth = Result<Option<bool>, WrongType>;

pub const EQUAL: &[Ordering] = &[Ordering::Equal];

impl Condition {
    pub fn negated_if(self, negated: bool) -> Condition {
        if negated {
            Condition::Not(Box::new(self))
        } else {
            self
        }
    }

    pub fn comparisons(&self) -> usize {
        match self {
            Condition::Any(parts) | Condition::All(parts) => {
                parts.iter().map(Condition::comparisons).sum()
            }
            Condition::Not(inner) => inner.comparisons(),
            _ => 1,
        }
    }

    pub fn truth(&self, values: &[Option<&str>]) -> Truth {
        Ok(match self {
            Condition::Any(parts) => first_that_is(true, parts, values)?,
            Condition::All(parts) => first_that_is(false, parts, values)?,
            Condition::Not(inner) => inner.truth(values)?.map(|truth| !truth),
            Condition::Compare(left, ways, right) => {
                match (left.value(values), right.value(values)) {
                    // Unlike in SQL, RocketMQ's `=` has a result if the right side is missing: it
                    // is true if the left side is missing too, and false otherwise.
                    (left, None) if *ways == EQUAL => Some(left.is_none()),
                    (Some(Value::Text(left)), Some(Value::Text(right))) if *ways == EQUAL => {
                        Some(left == right)
                    }
                    (Some(left), Some(right)) => Some(ways.contains(&compare(left, right)?)),
                    _ => None,
                }
            }
            Condition::IsNull(operand) => Some(operand.value(values).is_none()),
            Condition::In(operand, texts) => operand.text(values).map(|text| texts.contains(text)),
            Condition::Has(operand, place, part, wanted) => {
                let has = operand.text(values).map(|text| match place {
                    Place::Start => text.starts_with(part),
                    Place::End => text.ends_with(part),
                    Place::Anywhere => text.contains(part),
                });
                Some(!part.is_empty() && has == Some(*wanted))
            }
            Condition::Alone(operand) => operand
                .value(values)
                .map(|value| value == Value::Boolean(true)),
        })
    }
}

/// Evaluates OR (`decisive` is true) or AND (false). Returns `decisive` as soon as a part has that
/// value. Otherwise the result is unknown if any part is unknown.
fn first_that_is(decisive: bool, parts: &[Condition], values: &[Option<&str>]) -> Truth {
    let mut whole = Some(!decisive);
    for part in parts {
        match part.truth(values)? {
            Some(truth) if truth == decisive => return Ok(Some(decisive)),
            Some(_) => {}
            None => whole = None,
        }
    }
    Ok(whole)
}

impl Operand {
    fn value<'a>(&'a self, values: &[Option<&'a str>]) -> Option<Value<'a>> {
        match self {
            Operand::Property(slot) => values[*slot].map(Value::Text),
            Operand::Text(text) => Some(Value::Text(text)),
            Operand::Constant(value) => Some(*value),
        }
    }

    fn text<'a>(&'a self, values: &[Option<&'a str>]) -> Option<&'a str> {
        match self.value(values)? {
            Value::Text(text) => Some(text),
            _ => None,
        }
    }
}

/// Compares two values. A string is converted to the other side's type, which is `i32` for an
/// integer that fits. Two strings are compared as floats.
pub fn compare(left: Value<'_>, right: Value<'_>) -> Result<Ordering, WrongType> {
    use Value::{Boolean, Float, Integer, Text};
    Ok(match (left, right) {
        (Text(text), Integer(right)) => match i32::try_from(right) {
            Ok(right) => read::<i32>(text)?.cmp(&right),
            Err(_) => read::<i64>(text)?.cmp(&right),
        },
        (Text(text), Float(right)) => read::<f64>(text.trim())?.total_cmp(&right),
        (Text(text), Boolean(right)) => text.eq_ignore_ascii_case("true").cmp(&right),
        (Text(_), Text(right)) => compare(left, Float(read(right.trim())?))?,
        (Integer(left), Integer(right)) => left.cmp(&right),
        (Integer(left), Float(right)) => (left as f64).total_cmp(&right),
        (Float(left), Float(right)) => left.total_cmp(&right),
        (Boolean(left), Boolean(right)) => left.cmp(&right),
        (_, Text(_)) | (Float(_), Integer(_)) => compare(right, left)?.reverse(),
        (Boolean(_), _) | (_, Boolean(_)) => return Err(WrongType),
    })
}

fn read<T: FromStr>(text: &str) -> Result<T, WrongType> {
    text.parse().map_err(|_| WrongType)
}

//! SQL92 expressions over the properties of a message, in RocketMQ's dialect.

mod condition;
mod grammar;

use smallvec::SmallVec;

use self::condition::Condition;
use self::grammar::PropertyIndexes;
use super::message::Properties;

/// Maximum number of comparisons in an expression. Each examined message may evaluate all of them.
const COMPARISONS_MAX: usize = 1_024;

/// A compiled SQL92 expression.
#[derive(Debug, PartialEq)]
pub struct Sql {
    condition: Condition,
    names: PropertyIndexes,
}

/// An SQL92 expression is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SqlError {
    /// The expression has a syntax error.
    #[error("at line {line}, column {column} of the SQL92 expression: expected {expected}")]
    Syntax {
        /// Line of the error, starting at 1.
        line: usize,
        /// Column of the error, starting at 1.
        column: usize,
        /// The tokens that would be valid at the position of the error.
        expected: String,
    },
    #[error(
        "an SQL92 expression may have {COMPARISONS_MAX} comparisons at most; IN (...) counts as one"
    )]
    /// The expression has more than 1,024 comparisons.
    TooMany,
}

impl Sql {
    /// Compiles an expression.
    ///
    /// # Errors
    ///
    /// Fails on a syntax error, or if the expression has too many comparisons.
    pub fn parse(text: &str) -> Result<Sql, SqlError> {
        let mut names = PropertyIndexes::new();
        let parsed = grammar::sql::expression(text, &mut names);
        let condition = parsed.map_err(|error| SqlError::Syntax {
            line: error.location.line,
            column: error.location.column,
            expected: error.expected.to_string(),
        })?;
        if condition.comparisons() <= COMPARISONS_MAX {
            Ok(Sql { condition, names })
        } else {
            Err(SqlError::TooMany)
        }
    }

    /// Returns the number of comparisons, which measures the cost of an evaluation.
    pub fn comparisons(&self) -> usize {
        self.condition.comparisons()
    }

    /// Returns whether the expression is true for the properties. An unknown result does not match.
    pub fn matches(&self, properties: Properties<'_>) -> bool {
        let mut values: SmallVec<Option<&str>, 8> = self.names.iter().map(|_| None).collect();
        for (name, value) in properties.iter() {
            if let Some(&slot) = self.names.get(name) {
                values[slot] = Some(value);
            }
        }
        matches!(self.condition.truth(&values), Ok(Some(true)))
    }
}

#[cfg(test)]
mod tests;

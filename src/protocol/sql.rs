//! SQL92 expressions over the properties of a message, in RocketMQ's dialect.

mod condition;
mod grammar;

use smallvec::{SmallVec, smallvec};

use self::condition::Condition;
use self::grammar::Names;
use super::message::Properties;

/// Most comparisons in one expression: each message that is looked at may cost them all.
const COMPARISONS_MAX: usize = 1_024;

/// An expression, compiled.
#[derive(Debug, PartialEq)]
pub struct Sql {
    condition: Condition,
    names: Names,
}

/// Why a text is no expression.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SqlError {
    #[error("at line {line}, column {column} of the SQL92 expression: expected {expected}")]
    Syntax {
        line: usize,
        column: usize,
        expected: String,
    },
    #[error(
        "an SQL92 expression may have {COMPARISONS_MAX} comparisons at most; IN (...) counts as one"
    )]
    TooMany,
}

impl Sql {
    pub fn parse(text: &str) -> Result<Sql, SqlError> {
        let mut names = Names::new();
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

    pub fn comparisons(&self) -> usize {
        self.condition.comparisons()
    }

    /// Whether the expression is true of a message: neither false nor unknown.
    pub fn matches(&self, properties: Properties<'_>) -> bool {
        let mut values: SmallVec<[Option<&str>; 8]> = smallvec![None; self.names.len()];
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

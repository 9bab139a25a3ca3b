//! A text for operators, together with the code and the values that programs read.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// A finding, a recommended action or a name. [`reasons`](super::reasons) has one constructor for
/// each code.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Reason {
    /// The stable identifier, such as `unreachable`. A later release can send unknown codes.
    pub code: String,
    /// The values by name. Each is a string, a number, a list of strings or another reason.
    pub values: BTreeMap<String, Value>,
    /// The English text, for a reader that does not know the code.
    pub text: String,
}

impl Reason {
    /// Returns whether a value is a list with several items.
    pub(super) fn is_plural(&self) -> bool {
        let mut lists = self.values.values().filter_map(Value::as_array);
        lists.any(|list| list.len() > 1)
    }
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// A list as the value of a [`Reason`]. It is displayed as `a, b and c`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Names(pub Vec<String>);

impl<T: ToString> FromIterator<T> for Names {
    fn from_iter<I: IntoIterator<Item = T>>(names: I) -> Names {
        Names(names.into_iter().map(|name| name.to_string()).collect())
    }
}

impl fmt::Display for Names {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0[..] {
            [] => Ok(()),
            [only] => f.write_str(only),
            [others @ .., last] => write!(f, "{} and {last}", others.join(", ")),
        }
    }
}

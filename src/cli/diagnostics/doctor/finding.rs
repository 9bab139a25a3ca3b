//! The result of one check.

use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Level {
    Ok,
    Warn,
    Fail,
}

#[derive(serde::Serialize)]
pub(crate) struct Finding {
    pub(super) level: Level,
    check: &'static str,
    text: String,
}

impl Level {
    pub fn when(self, condition: bool) -> Level {
        if condition { self } else { Level::Ok }
    }

    /// Creates a finding with this level. `advice` is omitted if the level is `Ok`.
    pub fn finding(self, check: &'static str, fact: impl fmt::Display, advice: &str) -> Finding {
        let text = if self == Level::Ok || advice.is_empty() {
            fact.to_string()
        } else {
            format!("{fact}. {advice}")
        };
        Finding {
            level: self,
            check,
            text,
        }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let level = ["ok", "WARN", "FAIL"][self.level as usize];
        write!(f, "{level:<5} {:<14} {}", self.check, self.text)
    }
}

//! Parser for the `KEY=VALUE` arguments.

use std::str::FromStr;

#[derive(Clone, Debug)]
pub(crate) struct Setting {
    pub key: String,
    /// The value. It is never empty, so that an unset shell variable cannot reset a key.
    pub value: String,
}

#[derive(Debug, thiserror::Error)]
#[error("expected KEY=VALUE")]
pub(crate) struct InvalidSetting;

impl FromStr for Setting {
    type Err = InvalidSetting;

    fn from_str(text: &str) -> Result<Setting, InvalidSetting> {
        let (key, value) = text.split_once('=').ok_or(InvalidSetting)?;
        let (key, value) = (key.trim().to_string(), value.trim().to_string());
        if key.is_empty() || value.is_empty() {
            return Err(InvalidSetting);
        }
        Ok(Setting { key, value })
    }
}

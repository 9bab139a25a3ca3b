//! Typed access to the properties of one file, with the defaults and ranges of the key table.
//!
//! The typed accessors panic if the table lacks the requested key or defines another type for it.
//! Callers pass only literal names, so the content of a file cannot cause that panic.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorumlog_protocol::names::FRONT;

use super::keys::{self, DefaultValue, Key, Kind, is_public};
use super::properties::variables::Variables;
use super::properties::{self, Property};

const FILE_BYTES_MAX: usize = 1 << 20;
/// RocketMQ's complete configuration has fewer than 1,000 keys.
const PROPERTIES_MAX: usize = 2_000;

/// An error in a configuration file. It displays as `file:line: problem. fix`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{file}{}: {problem}. {fix}", line.map(|l| format!(":{l}")).unwrap_or_default())]
pub struct ConfigError {
    /// The path of the configuration file, or the environment variable that has the error.
    pub file: String,
    /// The 1-based line number, or `None` if the error is not about a line in the file.
    pub line: Option<usize>,
    /// The cause of the error, without a final period.
    pub problem: String,
    /// The action that the operator should take.
    pub fix: String,
}

/// All errors in a configuration file. It displays one error per line.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", .0.iter().map(ConfigError::to_string).collect::<Vec<_>>().join("\n"))]
pub struct ConfigErrors(pub Vec<ConfigError>);

/// The properties of one file, by key.
pub(super) struct Source<'a> {
    file: &'a str,
    values: BTreeMap<String, Property>,
}

impl<'a> Source<'a> {
    /// Parses the text of a file. If a key is set twice, the last value applies and a warning is
    /// added.
    pub fn parse(
        text: &str,
        file: &'a str,
        warnings: &mut Vec<String>,
    ) -> Result<Source<'a>, ConfigError> {
        let properties = properties::parse(text).map_err(|line| ConfigError {
            file: file.to_string(),
            line: Some(line),
            problem: "\\u is not followed by four hexadecimal digits".to_string(),
            fix: "Write the character itself (the file is UTF-8), or \\\\ for a backslash"
                .to_string(),
        })?;
        if text.len() > FILE_BYTES_MAX || properties.len() > PROPERTIES_MAX {
            return Err(ConfigError {
                file: file.to_string(),
                line: None,
                problem: format!("the file has more than 1 MiB or {PROPERTIES_MAX} keys"),
                fix: "Check that it is a configuration file".to_string(),
            });
        }
        let mut values: BTreeMap<String, Property> = BTreeMap::new();
        for property in properties {
            let (line, key) = (property.line, property.key.clone());
            // A secret on a line of its own is parsed as a key, and base64 can end with `=`.
            if property.value.trim_matches('=').is_empty() && keys::nearest(&key).is_none() {
                warnings.push(format!(
                    "{file}:{line}: the line has no known key and no effect"
                ));
                continue;
            }
            if [&key, &property.value]
                .iter()
                .any(|text| text.contains(char::REPLACEMENT_CHARACTER))
            {
                return Err(ConfigError {
                    file: file.to_string(),
                    line: Some(line),
                    problem: if is_public(&key) {
                        format!("{key}={} is not UTF-8", property.value)
                    } else {
                        format!("{key} is not UTF-8")
                    },
                    fix: "Save the file as UTF-8; only comments may be in another encoding"
                        .to_string(),
                });
            }
            if property.value.is_empty() {
                warnings.push(format!(
                    "{file}:{line}: {key} has an empty value and is treated as not set"
                ));
            }
            if let Some(earlier) = values.insert(key.clone(), property) {
                warnings.push(format!(
                    "{file}:{line}: {key} is set a second time; the value of line {} is ignored",
                    earlier.line
                ));
            }
        }
        Ok(Source { file, values })
    }

    /// Overrides the file with environment variables. An empty variable is ignored with a warning,
    /// so that a template with a missing value cannot remove a key of the file.
    pub fn with_variables(
        mut self,
        variables: &Variables,
        warnings: &mut Vec<String>,
    ) -> Result<Source<'a>, ConfigError> {
        for property in &variables.0 {
            let key = &property.key;
            if property.value.is_empty() {
                let (origin, _) = property.origin(self.file);
                warnings.push(format!("{origin} is empty and is ignored"));
                continue;
            }
            let earlier = self.values.insert(key.clone(), property.clone());
            if let Some((other, None)) = earlier.map(|earlier| earlier.origin(self.file)) {
                let problem = format!("{key} is also set by {other}");
                return Err(self.error(key, &problem, "Remove one of the two variables"));
            }
            if property.value.contains(char::REPLACEMENT_CHARACTER) {
                return Err(self.error(key, "the value is not UTF-8", "Encode it as UTF-8"));
            }
        }
        Ok(self)
    }

    /// Sets `key` unless it has a value. Messages about `key` then name the line of the key `by`.
    pub fn imply(&mut self, by: &str, key: &str, value: &str) {
        if let (None, Some(mut property)) = (self.value(key), self.values.get(by).cloned()) {
            (property.key, property.value) = (key.to_string(), value.to_string());
            self.values.insert(key.to_string(), property);
        }
    }

    /// Changes the value of `key`, if the key is set.
    pub fn replace(&mut self, key: &str, value: &str) {
        if let Some(property) = self.values.get_mut(key) {
            property.value = value.to_string();
        }
    }

    pub fn properties(&self) -> impl Iterator<Item = &Property> {
        self.values.values()
    }

    /// Returns the value in the file, without a default. An empty value counts as not set.
    pub fn value(&self, key: &str) -> Option<&str> {
        self.values
            .get(key)
            .map(|p| p.value.as_str())
            .filter(|v| !v.is_empty())
    }

    pub fn error(&self, key: &str, problem: &str, fix: &str) -> ConfigError {
        let (file, line) = match self.values.get(key) {
            Some(property) => property.origin(self.file),
            None => (self.file.to_string(), None),
        };
        ConfigError {
            file,
            line,
            problem: problem.to_string(),
            fix: fix.to_string(),
        }
    }

    /// Like [`Source::error`], for a problem that starts with `key=value`.
    pub fn invalid(&self, key: &str, problem: &str, fix: &str) -> ConfigError {
        let value = self.value(key).unwrap_or_default();
        self.error(key, &format!("{key}={value} {problem}"), fix)
    }

    /// Formats a warning about a key. The value is included only for public keys,
    /// because other values may be secrets.
    pub fn warn(&self, key: &str, text: &str) -> String {
        let Some(property) = self.values.get(key) else {
            return format!("{}: {key} {text}", self.file);
        };
        let origin = match property.origin(self.file) {
            (file, Some(line)) => format!("{file}:{line}"),
            (variable, None) => variable,
        };
        if is_public(key) {
            format!("{origin}: {key}={} {text}", property.value)
        } else {
            format!("{origin}: {key} {text}")
        }
    }

    /// Returns the value in the file, or else the key's fixed default.
    fn setting(&self, key: &str) -> Option<&str> {
        self.value(key).or(match definition(key).default {
            DefaultValue::Fixed(default) => Some(default),
            DefaultValue::Derived(_) | DefaultValue::Unset => None,
        })
    }

    /// Returns the value or fixed default of a text key, or an empty string if it has neither.
    pub fn text(&self, key: &str) -> &str {
        self.setting(key).unwrap_or_default()
    }

    /// Returns the value or fixed default of a numeric key, checked against the key's range.
    pub fn optional_number<T: TryFrom<u64>>(&self, key: &str) -> Result<Option<T>, ConfigError> {
        let Kind::Number { min, max, .. } = definition(key).kind else {
            panic!("{key} is not a numeric key");
        };
        let Some(value) = self.setting(key) else {
            return Ok(None);
        };
        let number = value
            .parse()
            .ok()
            .filter(|number| (min..=max).contains(number));
        let number = number.and_then(|number| T::try_from(number).ok());
        number.map(Some).ok_or_else(|| {
            let fix =
                format!("Set {key} to a number in this range, or remove it to use the default");
            self.invalid(key, &format!("is not an integer from {min} to {max}"), &fix)
        })
    }

    /// Like [`Source::optional_number`], for a key that has a fixed default.
    pub fn number<T: TryFrom<u64>>(&self, key: &str) -> Result<T, ConfigError> {
        Ok(self
            .optional_number(key)?
            .expect("the key has a fixed default"))
    }

    /// Reads a number of milliseconds.
    pub fn millis(&self, key: &str) -> Result<Duration, ConfigError> {
        self.number(key).map(Duration::from_millis)
    }

    /// Returns the boolean in the file, without a default.
    pub fn boolean(&self, key: &str) -> Result<Option<bool>, ConfigError> {
        let parse = |value: &str| {
            let parsed = value.to_ascii_lowercase().parse();
            parsed.map_err(|_| self.invalid(key, "is neither true nor false", "Use true or false"))
        };
        self.value(key).map(parse).transpose()
    }

    /// Returns the value or default of a boolean key.
    pub fn flag(&self, key: &str) -> Result<bool, ConfigError> {
        Ok(self.boolean(key)?.unwrap_or(self.text(key) == "true"))
    }

    /// Returns the meaning of a key's value or default, which must be one of the given words.
    pub fn choice<T: Copy>(&self, key: &str, words: &[(&str, T)]) -> Result<T, ConfigError> {
        let value = self.text(key);
        let found = words
            .iter()
            .find(|(word, _)| word.eq_ignore_ascii_case(value));
        found.map(|(_, meaning)| *meaning).ok_or_else(|| {
            let words = Vec::from_iter(words.iter().map(|(word, _)| *word)).join(", ");
            let fix = format!("Use one of {words}");
            self.invalid(key, "is not valid", &fix)
        })
    }

    /// Iterates over the comma-separated items of a value.
    pub fn list(&self, key: &str) -> impl Iterator<Item = &str> {
        let items = self.text(key).split(',');
        items.map(str::trim).filter(|item| !item.is_empty())
    }

    /// Returns the data directory. The default is `~/store`, as in RocketMQ.
    pub fn data_dir(&self) -> PathBuf {
        if let Some(dir) = self.value("storePathRootDir") {
            return PathBuf::from(dir);
        }
        match std::env::var_os("HOME") {
            Some(home) if !home.is_empty() => Path::new(&home).join("store"),
            _ => PathBuf::from("store"),
        }
    }

    /// Returns `brokerName`, which defaults to `dLegerGroup` and then to `broker-a`.
    ///
    /// # Errors
    ///
    /// Rejects an invalid name, and a name that name servers would mistake for a write front.
    pub fn broker_name(&self) -> Result<String, ConfigError> {
        let (key, name) = match (self.name("brokerName")?, self.name("dLegerGroup")?) {
            (Some(name), _) => ("brokerName", name),
            (None, Some(name)) => ("dLegerGroup", name),
            (None, None) => return Ok("broker-a".to_string()),
        };
        if name.contains(FRONT) {
            let fix = format!("Set a brokerName without '{FRONT}'");
            return Err(self.invalid(
                key,
                &format!("contains '{FRONT}', which is reserved for write fronts"),
                &fix,
            ));
        }
        Ok(name)
    }

    /// Reads a name that is safe to use in routes, file names and log lines.
    pub fn name(&self, key: &str) -> Result<Option<String>, ConfigError> {
        let Some(value) = self.setting(key) else {
            return Ok(None);
        };
        let fits = value.len() <= 127
            && value
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.'));
        if fits {
            return Ok(Some(value.to_string()));
        }
        let fix = "Use at most 127 letters, digits, '-', '_' and '.'";
        Err(self.invalid(key, "is not a valid name", fix))
    }
}

pub(super) fn read_file(path: &Path) -> Result<String, ConfigError> {
    // The parser refuses a longer text.
    let (limit, mut bytes) = (FILE_BYTES_MAX as u64 + 1, Vec::new());
    let read = File::open(path).and_then(|file| file.take(limit).read_to_end(&mut bytes));
    // Comments may be in any encoding.
    let text = read.map(|_| String::from_utf8_lossy(&bytes).into_owned());
    text.map_err(|error| ConfigError {
        file: path.display().to_string(),
        line: None,
        problem: format!("the configuration cannot be read: {error}"),
        fix: "Check the path".to_string(),
    })
}

fn definition(name: &str) -> &'static Key {
    keys::find(name).unwrap_or_else(|| panic!("{name} is missing from the key table"))
}

//! Checked substitution in the templates that are compiled into the binary.
//!
//! A template that does not match its values is a bug of the build, and no input of an operator can
//! cause it. The functions therefore panic, before a wrong file can reach a machine.

use std::collections::BTreeSet;

/// Replaces each placeholder, such as `@HOST@`, with the value of its name. Any other `@` is text.
/// The values are not searched for placeholders.
///
/// # Panics
///
/// Panics if a placeholder has no value, or if a value has no placeholder.
pub(super) fn fill(template: &str, values: &[(&str, &str)]) -> String {
    let mut unused: BTreeSet<&str> = values.iter().map(|(name, _)| *name).collect();
    let mut text = String::new();
    let mut rest = template;
    while let Some((before, after)) = rest.split_once('@') {
        text += before;
        match after.split_once('@').filter(|(name, _)| is_name(name)) {
            Some((name, tail)) => {
                let Some((_, value)) = values.iter().find(|(known, _)| *known == name) else {
                    panic!("the placeholder @{name}@ has no value");
                };
                unused.remove(name);
                text += value;
                rest = tail;
            }
            None => {
                text.push('@');
                rest = after;
            }
        }
    }
    assert!(unused.is_empty(), "no placeholder for {unused:?}");
    text + rest
}

fn is_name(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_uppercase() || byte == b'_';
    !text.is_empty() && text.bytes().all(is_allowed)
}

/// An example from `conf` that serves as a template. The example must remain a valid file, so it
/// has no placeholders. The start of a line, such as `$HTTP_PORT=`, identifies a setting instead.
pub(super) struct Example {
    lines: Vec<String>,
}

impl Example {
    pub fn new(text: &str) -> Example {
        Example {
            lines: text.lines().map(String::from).collect(),
        }
    }

    /// Replaces the rest of the line that starts with `prefix`.
    ///
    /// # Panics
    ///
    /// Panics unless exactly one line starts with `prefix`.
    pub fn set(&mut self, prefix: &str, value: &str) {
        self.replace(prefix, [format!("{prefix}{value}")]);
    }

    /// Removes the line that starts with `prefix`. Panics like [`Example::set`].
    pub fn remove(&mut self, prefix: &str) {
        self.replace(prefix, []);
    }

    /// Replaces the line that starts with `prefix` with `lines`. Panics like [`Example::set`].
    pub fn replace(&mut self, prefix: &str, lines: impl IntoIterator<Item = String>) {
        let found: Vec<usize> = (0..self.lines.len())
            .filter(|at| self.lines[*at].starts_with(prefix))
            .collect();
        let [at] = found[..] else {
            panic!("{} lines start with {prefix:?}", found.len());
        };
        self.lines.splice(at..=at, lines);
    }

    pub fn text(&self) -> String {
        self.lines.join("\n") + "\n"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_placeholders_of_the_template_are_replaced() {
        let values = [("DIR", "/@NAME@"), ("NAME", "a")];
        let text = fill(r#"run "$@" @DIR@/@NAME@ @$time @@NAME@"#, &values);
        assert_eq!(text, r#"run "$@" /@NAME@/a @$time @a"#);
    }

    #[test]
    #[should_panic(expected = "@PORT@ has no value")]
    fn a_placeholder_needs_a_value() {
        fill("@HOST@:@PORT@", &[("HOST", "a")]);
    }

    #[test]
    #[should_panic(expected = "no placeholder for")]
    fn a_value_needs_a_placeholder() {
        fill("@HOST@", &[("HOST", "a"), ("PORT", "1")]);
    }

    #[test]
    #[should_panic(expected = "0 lines start with")]
    fn a_setting_must_exist_in_the_example() {
        Example::new("# port=1\n").set("port=", "2");
    }

    #[test]
    #[should_panic(expected = "2 lines start with")]
    fn a_setting_must_be_unique_in_the_example() {
        Example::new("port=1\nport=1\n").set("port=", "2");
    }
}

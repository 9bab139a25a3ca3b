//! The rule for new passwords.
//!
//! Only requests and configuration files are checked. The log and logins are not, so an existing
//! password keeps working, and the rule can change without a new log format.

use std::collections::BTreeSet;

use super::secret::Secret;

/// The header field with which a request keeps the weak password of existing applications.
pub const ALLOW_WEAK: &str = "allowWeakPassword";

const CHARACTERS_MIN: usize = 12;
const DISTINCT_MIN: usize = 6;
/// Texts from examples, in lower case and without separators.
const PLACEHOLDERS: [&str; 9] = [
    "alongrandomtext",
    "changeme",
    "changeit",
    "yourpassword",
    "yoursecretkey",
    "password",
    "secretkey",
    "rocketmq",
    "quorumlog",
];

/// The reason why a password is easy to guess.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WeakPassword {
    /// The password is too short or too uniform.
    #[error(
        "the password is weak: it needs {CHARACTERS_MIN} characters, of which {DISTINCT_MIN} differ"
    )]
    Short,
    /// The letters of the password are a known text.
    #[error("the password is weak: it has no letters besides a placeholder or the user's name")]
    Predictable,
}

/// Checks a new password of the user `name`. This catches mistakes, and does not measure entropy.
///
/// # Errors
///
/// Returns the weakness.
pub fn check_strength(name: &str, password: &Secret) -> Result<(), WeakPassword> {
    let text = String::from_utf8_lossy(password.expose());
    let distinct: BTreeSet<char> = text.chars().collect();
    if text.chars().count() < CHARACTERS_MIN || distinct.len() < DISTINCT_MIN {
        return Err(WeakPassword::Short);
    }
    let (word, name) = (letters(&text), letters(name));
    let mut known = PLACEHOLDERS.into_iter().chain([name.as_str()]);
    if known.any(|known| word.trim_start_matches(known).is_empty()) {
        return Err(WeakPassword::Predictable);
    }
    Ok(())
}

fn letters(text: &str) -> String {
    text.to_lowercase().matches(char::is_alphabetic).collect()
}

#[cfg(test)]
mod tests {
    use super::WeakPassword::{Predictable, Short};
    use super::*;

    #[test]
    fn short_and_predictable_passwords_are_weak() {
        for (name, password, result) in [
            ("shop", "1", Err(Short)),
            ("shop", "x7Kq2mVp9Lz", Err(Short)),
            ("shop", "x7Kq2mVp9Lzw", Ok(())),
            ("1234", "x7Kq2mVp9Lzw", Ok(())),
            ("shop", "abababababababab", Err(Short)),
            ("shop", "123456789012", Err(Predictable)),
            ("shop", "A LONG RANDOM TEXT", Err(Predictable)),
            ("shop", "PasswordPassword1", Err(Predictable)),
            ("shop", "Shop-12345678", Err(Predictable)),
            ("shop", "shop under seven lamps", Ok(())),
        ] {
            assert_eq!(
                check_strength(name, &Secret::new(password)),
                result,
                "{password}"
            );
        }
    }
}

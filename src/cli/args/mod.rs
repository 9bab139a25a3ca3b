//! Argument types that all commands share, so that a flag has one meaning and one form.
//!
//! `client::ServerArgs` selects the target. `tests.rs` checks the rules on the whole command tree.

mod confirm;
mod duration;
mod format;
pub(super) mod manual;
mod progress;
mod setting;
#[cfg(test)]
mod tests;
pub(super) mod when;

pub(super) use self::confirm::Confirm;
pub(super) use self::duration::{duration, positive_duration};
pub(super) use self::format::{Format, print, to_json};
pub(super) use self::progress::ProgressLine;
pub(super) use self::setting::Setting;

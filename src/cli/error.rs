//! The error type of commands, and the helper that builds a command's async runtime.

use std::process::ExitCode;

use tokio::runtime::{Builder, Runtime};

/// The exit status for an unknown result. Status 2 is taken: it indicates a usage error.
pub(super) const UNKNOWN: u8 = 3;

/// A fatal error of a command. The message states the cause, then the action for the operator.
#[derive(Debug, thiserror::Error)]
#[error("{}{text}", if *.is_unknown { "unknown: " } else { "" })]
pub struct CliError {
    text: String,
    /// Whether the result is unknown, because a broker group could not respond.
    is_unknown: bool,
}

impl CliError {
    pub(super) fn new(text: impl Into<String>) -> CliError {
        CliError {
            text: text.into(),
            is_unknown: false,
        }
    }

    /// Wraps an error whose text already states the cause and the action.
    pub(super) fn of(error: impl std::error::Error) -> CliError {
        CliError::new(error.to_string())
    }

    /// Creates the error of a request to which a broker group could not respond.
    pub(super) fn unknown(text: impl ToString) -> CliError {
        CliError {
            text: text.to_string(),
            is_unknown: true,
        }
    }

    pub(super) fn is_unknown(&self) -> bool {
        self.is_unknown
    }

    /// Replaces the message, and keeps the exit status.
    pub(super) fn reworded(mut self, reword: impl FnOnce(&str) -> String) -> CliError {
        self.text = reword(&self.text);
        self
    }

    /// Prefixes the message with the name of the broker group that caused the error.
    pub(super) fn in_group(self, name: &str) -> CliError {
        self.reworded(|text| format!("{name}: {text}"))
    }

    /// Combines errors into one error with a line for each. The result is unknown only if all are.
    pub(super) fn join(errors: impl IntoIterator<Item = CliError>) -> Option<CliError> {
        let mut errors = Vec::from_iter(errors);
        errors.sort_by_key(CliError::is_unknown);
        errors.into_iter().reduce(|first, next| CliError {
            text: format!("{}\nquorumlog: {next}", first.text),
            ..first
        })
    }

    /// Returns the exit status of the process: 3 if the result is unknown, and 1 otherwise.
    pub fn exit_code(&self) -> ExitCode {
        ExitCode::from(if self.is_unknown { UNKNOWN } else { 1 })
    }
}

pub(super) type CliResult = Result<ExitCode, CliError>;

/// Returns 0 for a success, and 1 otherwise.
pub(super) fn exit_status(is_success: bool) -> ExitCode {
    ExitCode::from(u8::from(!is_success))
}

/// Builds a Tokio runtime with I/O and timers enabled.
pub(super) fn runtime(builder: &mut Builder) -> Result<Runtime, CliError> {
    let built = builder.enable_all().build();
    built.map_err(|error| CliError::new(format!("cannot start the async runtime: {error}")))
}

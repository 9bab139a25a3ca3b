//! The error type of commands, and the helper that builds a command's async runtime.

use std::process::ExitCode;

use tokio::runtime::{Builder, Runtime};

/// A fatal error of a command. The message states the cause, then the action for the operator.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct CliError(pub String);

impl CliError {
    pub(super) fn new(text: impl Into<String>) -> CliError {
        CliError(text.into())
    }

    /// Wraps an error whose text already states the cause and the action.
    pub(super) fn of(error: impl std::error::Error) -> CliError {
        CliError(error.to_string())
    }
}

pub(super) type CliResult = Result<ExitCode, CliError>;

/// Builds a Tokio runtime with I/O and timers enabled.
pub(super) fn runtime(builder: &mut Builder) -> Result<Runtime, CliError> {
    let built = builder.enable_all().build();
    built.map_err(|error| CliError::new(format!("cannot start the async runtime: {error}")))
}

//! The error type of commands, and the runtime that commands start.

use std::process::ExitCode;

use tokio::runtime::{Builder, Runtime};

/// What ends a command early: a sentence for the operator.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct CliError(pub String);

impl CliError {
    pub(super) fn new(text: impl Into<String>) -> CliError {
        CliError(text.into())
    }
}

pub(super) type CliResult = Result<ExitCode, CliError>;

/// Starts what a command's asynchronous part runs on.
pub(super) fn runtime(builder: &mut Builder) -> Result<Runtime, CliError> {
    let built = builder.enable_all().build();
    built.map_err(|error| CliError::new(format!("the runtime cannot be started: {error}")))
}

//! The error type of commands, and the helper that builds a command's async runtime.

use std::process::ExitCode;

use tokio::runtime::{Builder, Runtime};

/// The exit status for an unknown result. Status 2 is taken: it indicates a usage error.
pub(super) const UNKNOWN: u8 = 3;

/// A fatal error of a command. The message states the cause, then the action for the operator.
#[derive(Debug, thiserror::Error)]
#[error("{}{text}", if *.kind == Kind::Unknown { "unknown: " } else { "" })]
pub struct CliError {
    text: String,
    kind: Kind,
}

/// The kinds of errors. Among several errors, the first kind in this order sets the exit status.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    /// The command has failed, because the user lacks a right.
    Denied,
    Failed,
    /// The command has failed before its first request, because it has found no broker.
    NoBroker,
    /// The result is unknown, because a broker group could not respond.
    Unknown,
    /// A broker group has definitely not made a change, but may accept it later.
    Refused,
}

impl CliError {
    pub(super) fn new(text: impl Into<String>) -> CliError {
        CliError {
            text: text.into(),
            kind: Kind::Failed,
        }
    }

    /// Wraps an error whose text already states the cause and the action.
    pub(super) fn of(error: impl std::error::Error) -> CliError {
        CliError::new(error.to_string())
    }

    /// Creates the error of a command that has found no broker.
    pub(super) fn not_found(text: String) -> CliError {
        CliError {
            text,
            kind: Kind::NoBroker,
        }
    }

    /// Makes the result unknown if no broker was found, for a command that reports their state.
    pub(super) fn of_state(self) -> CliError {
        match self.kind {
            Kind::NoBroker => self.into_unknown(),
            _ => self,
        }
    }

    /// Creates the error of a request for which the user lacks a right.
    pub(super) fn denied(text: String) -> CliError {
        CliError {
            text,
            kind: Kind::Denied,
        }
    }

    /// Creates the error of a request to which a broker group could not respond.
    pub(super) fn unknown(text: impl ToString) -> CliError {
        CliError {
            text: text.to_string(),
            kind: Kind::Unknown,
        }
    }

    /// Creates the error of a change that a broker group has definitely refused for now.
    pub(super) fn refused(text: impl ToString) -> CliError {
        CliError {
            text: text.to_string(),
            kind: Kind::Refused,
        }
    }

    /// Returns whether the cause is the state of a broker group, so that a repetition can succeed.
    pub(super) fn is_temporary(&self) -> bool {
        matches!(self.kind, Kind::Unknown | Kind::Refused)
    }

    /// Returns whether the user lacks a right. Of joined errors, one such error suffices.
    pub(super) fn is_denied(&self) -> bool {
        self.kind == Kind::Denied
    }

    /// Keeps the message, and makes the result unknown.
    pub(super) fn into_unknown(self) -> CliError {
        CliError::unknown(self.text)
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

    /// Combines errors into one error with a line for each.
    pub(super) fn join(errors: impl IntoIterator<Item = CliError>) -> Option<CliError> {
        let mut errors = Vec::from_iter(errors);
        errors.sort_by_key(|error| error.kind);
        errors.into_iter().reduce(|first, next| CliError {
            text: format!("{}\nquorumlog: {next}", first.text),
            ..first
        })
    }

    /// Returns the exit status of the process: 3 if the result is unknown, and 1 otherwise.
    pub fn exit_code(&self) -> ExitCode {
        ExitCode::from(if self.kind == Kind::Unknown {
            UNKNOWN
        } else {
            1
        })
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

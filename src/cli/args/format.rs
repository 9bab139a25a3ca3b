//! The option `--json`.

use std::io::{ErrorKind, Write};

use serde::Serialize;
use serde_json::Value;

use crate::CliError;
use crate::table::{printable_json, printable_lines};

#[derive(clap::Args, Clone, Copy, Debug, Default)]
pub(crate) struct Format {
    /// Print JSON instead of text
    #[arg(long)]
    pub json: bool,
}

impl Format {
    pub fn print(self, json: &impl Serialize, text: &str) -> Result<(), CliError> {
        print(self.json, json, text)
    }

    /// Prints a step of a procedure: to standard error with `--json`, and otherwise to standard
    /// output. Ignores write errors, because a closed pipe must not interrupt the procedure.
    pub fn step(self, text: &str) {
        let text = printable_lines(text);
        let _ = if self.json {
            writeln!(std::io::stderr(), "{text}")
        } else {
            writeln!(std::io::stdout(), "{text}")
        };
    }
}

/// Converts an output to JSON. The keys of its objects are then sorted.
///
/// # Panics
///
/// Panics if the type has no JSON form, such as a map whose keys are not strings or numbers.
pub(crate) fn to_json(output: &impl Serialize) -> Value {
    serde_json::to_value(output).expect("every output has a JSON form")
}

/// Prints `json` or `text` and a newline. Exits with status 141, like SIGPIPE, on a closed pipe.
pub(crate) fn print(as_json: bool, json: &impl Serialize, text: &str) -> Result<(), CliError> {
    let written = if as_json {
        writeln!(std::io::stdout(), "{}", printable_json(&to_json(json)))
    } else {
        writeln!(std::io::stdout(), "{}", printable_lines(text))
    };
    written.map_err(|error| match error.kind() {
        ErrorKind::BrokenPipe => std::process::exit(141),
        _ => CliError::new(format!("cannot write the output: {error}")),
    })
}

//! The options and the standard input of `quorumlog send`.

use std::io::{BufRead, IsTerminal, stdin};

use crate::CliError;
use crate::admin::cluster::Common;

/// Holds the largest message, also as JSON in which each byte is escaped.
const LINE_BYTES_MAX: usize = 128 << 20;

#[derive(clap::Args, Debug)]
pub(crate) struct SendArgs {
    /// The topic to send to [default with --records: the topic of each record]
    #[arg(required_unless_present = "records")]
    pub(super) topic: Option<String>,
    /// The message bodies [default: one message per line of standard input]
    #[arg(value_name = "MESSAGE")]
    pub(super) messages: Vec<String>,
    /// A message key, which `quorumlog query` can search for
    #[arg(short, long)]
    pub(super) key: Option<String>,
    /// A tag that consumers can filter by
    #[arg(long)]
    pub(super) tag: Option<String>,
    /// Send to this queue [default: one queue chosen by the broker, which preserves the order]
    #[arg(short, long)]
    pub(super) queue: Option<u16>,
    /// The priority in a priority topic; a higher number is more urgent
    #[arg(long, conflicts_with = "queue", value_parser = clap::value_parser!(i32).range(0..))]
    pub(super) priority: Option<i32>,
    /// Read the output of `read --json` or `log dump --messages` from standard input, and send the
    /// messages that the broker group lacks
    #[arg(long, conflicts_with_all = ["messages", "key", "tag", "queue", "priority"])]
    pub(super) records: bool,
    /// Also send undelivered timer and half messages, which may have been recalled or rolled back
    #[arg(long, requires = "records")]
    pub(super) pending: bool,
    #[command(flatten)]
    pub(super) common: Common,
}

/// Returns the lines of standard input that are not empty.
pub(super) fn lines() -> impl Iterator<Item = Result<Vec<u8>, CliError>> {
    if stdin().is_terminal() {
        note!("enter one message per line; press Ctrl-D to finish");
    }
    let lines = std::iter::from_fn(|| next_line(stdin().lock()).transpose());
    lines.filter(|line| !line.as_ref().is_ok_and(Vec::is_empty))
}

fn next_line(input: impl BufRead) -> Result<Option<Vec<u8>>, CliError> {
    let line = input.take(LINE_BYTES_MAX as u64 + 1).split(b'\n').next();
    match line.transpose() {
        Err(error) => Err(CliError::new(format!(
            "cannot read standard input: {error}"
        ))),
        Ok(Some(line)) if line.len() > LINE_BYTES_MAX => Err(CliError::new(
            "a line of standard input has more than 128 MiB. Write one message per line",
        )),
        Ok(line) => Ok(line),
    }
}

#[cfg(test)]
mod tests {
    use std::io::BufReader;

    use super::*;

    #[test]
    fn an_endless_line_is_an_error() {
        assert!(next_line(BufReader::new(std::io::repeat(b'a'))).is_err());
        let mut input = &b"a\n\nb"[..];
        let lines = std::iter::from_fn(|| next_line(&mut input).unwrap());
        assert_eq!(Vec::from_iter(lines), [&b"a"[..], b"", b"b"]);
    }
}

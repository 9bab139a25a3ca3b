//! Prints the commands that drills would run on an existing cluster, and requires confirmation.

use std::fmt::Write as _;
use std::path::Path;

use quorumlog_drills::drill::{ExternalCluster, Kind, Named};

use super::terminal::print_line;
use crate::CliError;

/// Reads the cluster file and prints the plan. Returns the cluster only if `yes` confirms the plan.
pub(super) fn confirm(
    file: &Path,
    kinds: &[Kind],
    yes: bool,
) -> Result<Option<ExternalCluster>, CliError> {
    let given = ExternalCluster::read(file).map_err(CliError::of)?;
    print_line(format_args!("{}", text(&given, kinds)));
    if yes {
        return Ok(Some(given));
    }
    print_line(format_args!(
        "No command was run. To run this plan, add --yes-damage-this-group"
    ));
    Ok(None)
}

/// Formats the plan: each drill, and every command that the drill may run.
fn text(given: &ExternalCluster, kinds: &[Kind]) -> String {
    let mut text = String::from("Target nodes:");
    for node in &given.nodes {
        // Writing to a `String` cannot fail.
        let _ = write!(text, " {} ({})", node.name, node.address);
    }
    text.push_str(
        "\nEach drill creates topics and consumer groups named drill_..., sends several hundred \
         messages per second, and removes them. It first tests the undo commands on every node.\n",
    );
    for kind in kinds {
        let _ = write!(text, "\n{}: {}\n", kind.name(), kind.what());
        if let Some(reason) = given.lacks(*kind) {
            let _ = writeln!(text, "  SKIP: {reason}");
        }
        for verb in kind.needs() {
            for (at, node) in given.nodes.iter().enumerate() {
                if let Some(command) = given.command(at, verb) {
                    let _ = writeln!(text, "  {} of {} may run: {command}", verb.key(), node.name);
                }
            }
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endless_file_is_refused() {
        let error = ExternalCluster::read("/dev/zero".as_ref()).unwrap_err();
        assert!(error.to_string().contains("more than 1 MiB"), "{error}");
    }

    #[test]
    fn the_plan_lists_the_commands_that_may_run_and_the_missing_commands() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("group.conf");
        let mut lines = String::new();
        for at in 0..3 {
            lines += &format!(
                "n{at}.address = 127.0.0.1:{}\nn{at}.kill = kill-{at}\n",
                at + 1
            );
        }
        lines += "n0.start = start-0\n";
        std::fs::write(&file, lines).unwrap();
        let given = ExternalCluster::read(&file).unwrap();
        let text = text(&given, &[Kind::LeaderKill]);
        for expected in [
            "kill of n2 may run: kill-2",
            "start of n0 may run: start-0",
            "no `n1.start`",
        ] {
            assert!(text.contains(expected), "{text}");
        }
        assert!(
            confirm(&file, &[Kind::LeaderKill], false)
                .unwrap()
                .is_none()
        );
    }
}

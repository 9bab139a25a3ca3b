//! The first help page, `quorumlog man` and `quorumlog completions`, all generated from the
//! definitions of the commands.

use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

use clap::Command;
use clap::error::{ContextKind, ContextValue};
use clap_complete::Shell;

use crate::{CliError, CliResult};

/// The headings of the first help page, and the commands under each heading.
const TASKS: &[(&str, &str)] = &[
    ("Try it", "cluster drill bench"),
    ("Run", "init apply serve namesrv config"),
    (
        "Work with messages",
        "send read query dead-letter transaction",
    ),
    (
        "Manage topics and consumers",
        "topic group clients retention",
    ),
    ("Check and diagnose", "status doctor log bundle guard"),
    (
        "Maintain nodes",
        "leader maintenance upgrade promote voter replica broker-group",
    ),
    (
        "Back up and migrate",
        "backup restore recover fence import migrate",
    ),
    ("Secure", "secure secret user acl"),
    ("Set up the shell", "man completions"),
];

/// Words that users of RocketMQ try, and the commands that they mean.
const SYNONYMS: &[(&str, &str)] = &[
    ("mqbroker", "serve"),
    ("broker", "serve"),
    ("start", "serve"),
    ("mqnamesrv", "namesrv"),
    ("produce", "send"),
    ("consume", "read"),
    ("failover", "drill leader-kill"),
];

/// Replaces the tip for an unknown command by its synonym, because clap compares only the spelling.
pub(crate) fn with_synonym(mut error: clap::Error) -> clap::Error {
    let word = error
        .get(ContextKind::InvalidSubcommand)
        .map(ToString::to_string);
    if let Some((_, command)) = SYNONYMS
        .iter()
        .find(|(synonym, _)| word.as_deref() == Some(synonym))
    {
        let tip = format!("try `quorumlog {command}`").into();
        error.remove(ContextKind::SuggestedSubcommand);
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip]));
    }
    error
}

/// Lists the subcommands in the help of `root` by task. clap has only one heading for them.
pub(crate) fn grouped_by_task(root: Command) -> Command {
    let styles = root.get_styles();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let mut page = "{about}\n\n{usage-heading} {usage}\n".to_string();
    for (task, names) in TASKS {
        page += &format!("\n{header}{task}:{header:#}\n");
        for command in names
            .split(' ')
            .filter_map(|name| root.find_subcommand(name))
        {
            let about = command.get_about().cloned().unwrap_or_default();
            page += &format!("  {literal}{:14}{literal:#}{about}\n", command.get_name());
        }
    }
    page += &format!("\n{header}Options:{header:#}\n{{options}}{{after-help}}");
    root.help_template(page)
}

/// Prints the main manual page, or writes one page per command to `dir`.
pub(crate) fn man(command: Command, dir: Option<&Path>) -> CliResult {
    finish(match dir {
        Some(dir) => {
            std::fs::create_dir_all(dir).and_then(|()| clap_mangen::generate_to(command, dir))
        }
        None => clap_mangen::Man::new(command).render(&mut io::stdout()),
    })
}

pub(crate) fn completions(mut command: Command, shell: Shell) -> CliResult {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut command, "quorumlog", &mut script);
    finish(io::stdout().write_all(&script))
}

fn finish(written: io::Result<()>) -> CliResult {
    match written {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(CliError::new(format!(
            "cannot write the output: {error}. Choose another destination"
        ))),
        _ => Ok(ExitCode::SUCCESS),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::Cli;

    #[test]
    fn a_synonym_replaces_the_tip_by_spelling() {
        for (words, right, wrong) in [
            ("mqbroker", "`quorumlog serve`", "broker-group"),
            ("produce", "`quorumlog send`", "promote"),
            (
                "drill failover",
                "`quorumlog drill leader-kill`",
                "handover",
            ),
            ("statsu", "'status'", "try `"),
        ] {
            let words = ["quorumlog"].into_iter().chain(words.split(' '));
            let error = Cli::command().try_get_matches_from(words).unwrap_err();
            let text = with_synonym(error).to_string();
            assert!(text.contains(right) && !text.contains(wrong), "{text}");
        }
    }

    #[test]
    fn the_first_help_page_lists_each_command_once_in_short_sections() {
        let root = Cli::command();
        let page = grouped_by_task(root.clone()).render_help().to_string();
        for command in root.get_subcommands() {
            let name = command.get_name();
            let count = page.matches(&format!("\n  {name} ")).count();
            assert_eq!(count, usize::from(!command.is_hide_set()), "{name}");
        }
        let is_short = |section: &str| section.lines().count() <= 8;
        assert!(page.split("\n\n").all(is_short), "{page}");
    }
}

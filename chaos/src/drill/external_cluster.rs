//! A group that somebody else runs, described by a file: where its nodes are, and by which commands each can be hurt and
//! mended. Reads the file; when to run which command is the drill's.

pub mod commands;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use clap::ValueEnum;

use super::kind::Verb;
use crate::wire::resolve;
use crate::workload::Node;
use commands::{CommandError, Commands};

/// The group. Clones are the same group: what one of them damages, another can mend.
#[derive(Clone, Debug)]
pub struct Given {
    pub nodes: Vec<Node>,
    commands: Vec<Commands>,
}

/// Why there is no such group.
#[derive(Debug, thiserror::Error)]
pub enum GivenError {
    #[error(transparent)]
    Read(#[from] std::io::Error),
    #[error("{path} line {line}: {why}")]
    Line {
        path: PathBuf,
        line: usize,
        why: String,
    },
    #[error("{path}: {why}")]
    Lacks { path: PathBuf, why: String },
}

impl Given {
    /// Reads `NODE.address = HOST:PORT` and `NODE.VERB = COMMAND` lines; `#` begins a comment line.
    pub fn read(path: &Path) -> Result<Given, GivenError> {
        let text = fs_err::read_to_string(path)?;
        Given::parse(path, &text)
    }

    fn parse(path: &Path, text: &str) -> Result<Given, GivenError> {
        let lacks = |why: String| GivenError::Lacks {
            path: path.to_owned(),
            why,
        };
        let mut found: BTreeMap<String, (Option<SocketAddr>, BTreeMap<Verb, String>)> =
            BTreeMap::new();
        for (at, line) in text.lines().enumerate() {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let wrong = |why: String| GivenError::Line {
                path: path.to_owned(),
                line: at + 1,
                why,
            };
            let (node, key, value) = split(line).map_err(wrong)?;
            let entry = found.entry(node.to_owned()).or_default();
            if key == "address" {
                entry.0 = resolve(value).map_err(wrong)?.first().copied();
            } else {
                entry.1.insert(verb(key).map_err(wrong)?, value.to_owned());
            }
        }
        let mut given = Given {
            nodes: Vec::new(),
            commands: Vec::new(),
        };
        for (name, (address, commands)) in found {
            let address = address.ok_or_else(|| {
                lacks(format!(
                    "{name} has no address; add `{name}.address = HOST:PORT`"
                ))
            })?;
            given.nodes.push(Node { name, address });
            given.commands.push(Commands::new(commands));
        }
        if given.nodes.len() < 3 {
            let why = format!("{} nodes; a drill needs three or more", given.nodes.len());
            return Err(lacks(why));
        }
        Ok(given)
    }

    /// The command for a verb, if the file has one.
    pub fn command(&self, at: usize, verb: Verb) -> Option<&str> {
        self.commands.get(at)?.get(verb)
    }

    /// Runs a command by `sh -c` and waits for its success.
    pub async fn run(&self, at: usize, verb: Verb) -> Result<(), CommandError> {
        self.commands[at].run(verb).await
    }

    /// Mends what a drill that came to no end left damaged. `tell` is told each node and command before it runs. Gives
    /// the commands that failed, with their nodes.
    pub async fn mend(&self, tell: impl Fn(&str, &str)) -> Vec<(String, CommandError)> {
        let tell = &tell;
        let all = self.nodes.iter().zip(&self.commands);
        let mended = all.map(|(node, commands)| async move {
            let failed = commands.mend(|command| tell(&node.name, command)).await;
            failed.into_iter().map(|error| (node.name.clone(), error))
        });
        let failed = futures_util::future::join_all(mended).await;
        failed.into_iter().flatten().collect()
    }
}

fn split(line: &str) -> Result<(&str, &str, &str), String> {
    let parts = line.split_once('=').and_then(|(name, value)| {
        let (node, key) = name.trim().split_once('.')?;
        Some((node, key, value.trim()))
    });
    match parts {
        Some((node, key, value)) if !node.is_empty() && !value.is_empty() => Ok((node, key, value)),
        _ => Err(format!("`{line}` is no `NODE.KEY = VALUE`")),
    }
}

fn verb(key: &str) -> Result<Verb, String> {
    Verb::from_str(key, false).map_err(|_| {
        let keys: Vec<String> = Verb::value_variants()
            .iter()
            .map(|verb| verb.key())
            .collect();
        format!("`{key}` is no key; there are address, {}", keys.join(", "))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Given, String> {
        Given::parse(Path::new("f"), text).map_err(|error| error.to_string())
    }

    #[test]
    fn nodes_and_their_commands_are_read() {
        let text = "# a group\n n0.address = 127.0.0.1:1\nn1.address=127.0.0.1:2\n\
                    n2.address=127.0.0.1:3\nn1.kill = kill -9 $(cat a=b)\n";
        let given = parse(text).unwrap();
        assert_eq!(given.nodes[2].address.port(), 3);
        assert_eq!(given.command(1, Verb::Kill), Some("kill -9 $(cat a=b)"));
        assert_eq!(given.command(0, Verb::Kill), None);
    }

    #[test]
    fn what_is_wrong_is_named_with_its_line() {
        let two = "n0.address=127.0.0.1:1\nn1.address=127.0.0.1:2\n";
        for (text, expected) in [
            (
                "n0.address".to_owned(),
                "f line 1: `n0.address` is no `NODE.KEY = VALUE`",
            ),
            (format!("{two}n0.smash = x"), "f line 3: `smash` is no key"),
            (two.to_owned(), "f: 2 nodes; a drill needs three or more"),
            (format!("{two}n2.kill = x"), "f: n2 has no address"),
        ] {
            let error = parse(&text).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}

//! An externally managed replica group, described by a file with each node's address and its fault
//! and repair commands. This module parses the file and runs the commands. The drill scripts decide
//! when to run them.

pub mod commands;
mod silence;

use std::collections::BTreeMap;
use std::io::{self, Read};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use clap::ValueEnum;

use super::kind::{Kind, Verb};
use crate::wire::resolve;
use crate::workload::Node;
use commands::{CommandError, Commands};

const FILE_BYTES_MAX: u64 = 1 << 20;

/// An externally managed replica group. Clones share the pending repairs, so one clone can repair a
/// fault that another injected.
#[derive(Clone, Debug)]
pub struct ExternalCluster {
    /// The nodes, sorted by name.
    pub nodes: Vec<Node>,
    /// The name servers of the applications. The list is empty if the file names none.
    pub name_servers: Vec<SocketAddr>,
    commands: Vec<Commands>,
}

/// The values of one node in the file.
#[derive(Default)]
struct Entry {
    address: Option<SocketAddr>,
    shell: Option<String>,
    commands: BTreeMap<Verb, String>,
}

/// An error in loading the description of an external cluster.
#[derive(Debug, thiserror::Error)]
pub enum ExternalClusterError {
    /// The file could not be read.
    #[error(transparent)]
    Read(#[from] std::io::Error),
    /// A line is invalid.
    #[error("{path} line {line}: {why}")]
    Line {
        /// Path of the cluster file.
        path: PathBuf,
        /// Line number, starting at 1.
        line: usize,
        /// Description of the problem.
        why: String,
    },
    /// A node has no address, or the file lists fewer than two nodes.
    #[error("{path}: {why}")]
    Lacks {
        /// Path of the cluster file.
        path: PathBuf,
        /// Description of the problem.
        why: String,
    },
}

impl ExternalCluster {
    /// Reads a file of `namesrvAddr = LIST`, `NODE.address = HOST:PORT`, `NODE.shell = COMMAND` and
    /// `NODE.VERB = COMMAND` lines. Lines that start with `#` are comments.
    ///
    /// # Errors
    ///
    /// Fails if the file is unreadable, invalid or incomplete.
    pub fn read(path: &Path) -> Result<ExternalCluster, ExternalClusterError> {
        let mut file = fs_err::File::open(path)?.take(FILE_BYTES_MAX + 1);
        let text = io::read_to_string(&mut file)?;
        if file.limit() == 0 {
            let why = format!("{} has more than 1 MiB. Check the path", path.display());
            return Err(io::Error::other(why).into());
        }
        ExternalCluster::parse(path, &text)
    }

    fn parse(path: &Path, text: &str) -> Result<ExternalCluster, ExternalClusterError> {
        let lacks = |why: String| ExternalClusterError::Lacks {
            path: path.to_owned(),
            why,
        };
        let mut found: BTreeMap<String, Entry> = BTreeMap::new();
        let mut name_servers = Vec::new();
        for (at, line) in text.lines().enumerate() {
            let line = line.trim();
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let wrong = |why: String| ExternalClusterError::Line {
                path: path.to_owned(),
                line: at + 1,
                why,
            };
            if let Some((key, list)) = line.split_once('=')
                && key.trim() == "namesrvAddr"
            {
                name_servers = resolve(list).map_err(|error| wrong(error.to_string()))?;
                continue;
            }
            let (node, key, value) = split(line).map_err(wrong)?;
            let entry = found.entry(node.to_owned()).or_default();
            if key == "address" {
                let addresses = resolve(value).map_err(|error| wrong(error.to_string()))?;
                entry.address = addresses.first().copied();
            } else if key == "shell" {
                entry.shell = Some(value.to_owned());
            } else {
                entry
                    .commands
                    .insert(verb(key).map_err(wrong)?, value.to_owned());
            }
        }
        let mut external = ExternalCluster {
            nodes: Vec::new(),
            name_servers,
            commands: Vec::new(),
        };
        for (name, mut entry) in found {
            let address = entry.address.ok_or_else(|| {
                lacks(format!(
                    "{name} has no address; add `{name}.address = HOST:PORT`"
                ))
            })?;
            if let Some(shell) = &entry.shell {
                entry
                    .commands
                    .extend(silence::commands(shell, address.ip()));
            }
            external.nodes.push(Node { name, address });
            external.commands.push(Commands::new(entry.commands));
        }
        if external.nodes.len() < 2 {
            return Err(lacks("too few nodes; list every data node".to_owned()));
        }
        Ok(external)
    }

    /// Returns the reason why the drill cannot run on this group, or `None` if it can.
    pub fn lacks(&self, kind: Kind) -> Option<String> {
        for verb in kind.needs() {
            if let Some(at) = (0..self.nodes.len()).find(|at| self.command(*at, verb).is_none()) {
                let node = &self.nodes[at].name;
                let key = key_of(verb);
                return Some(format!("the group file has no `{node}.{key}` command"));
            }
        }
        match kind {
            Kind::MajorityLoss if self.nodes.len() < 3 => Some("needs three data nodes".to_owned()),
            Kind::SilentMachine => {
                let local = self
                    .nodes
                    .iter()
                    .find(|node| silence::is_local(node.address))?;
                Some(format!(
                    "the drill would fall silent together with {}; run it on another machine",
                    local.name
                ))
            }
            _ => None,
        }
    }

    /// Runs the repairs of `fault` on every node, which must be healthy. A wrong command or a
    /// missing SSH key then shows before a node is damaged.
    pub(crate) async fn test_repairs(&self, fault: Verb) -> Result<(), CommandError> {
        for commands in &self.commands {
            for repair in fault.repaired_by() {
                commands.run(*repair).await?;
            }
        }
        Ok(())
    }

    /// Returns the command of node `at` for `verb`, if the file defines it.
    pub fn command(&self, at: usize, verb: Verb) -> Option<&str> {
        self.commands.get(at)?.get(verb)
    }

    /// Runs the command of node `at` for `verb` with `sh -c`, and waits for it to exit.
    ///
    /// # Errors
    ///
    /// Fails if the command cannot start, exits with an error or runs longer than 60 s.
    pub async fn run(&self, at: usize, verb: Verb) -> Result<(), CommandError> {
        self.commands[at].run(verb).await
    }

    /// Runs the repairs that an interrupted drill left pending, and returns the failures with their
    /// node names. `announce` is called with the node name and the command before each repair.
    pub async fn repair(&self, announce: impl Fn(&str, &str)) -> Vec<(String, CommandError)> {
        let announce = &announce;
        let all = self.nodes.iter().zip(&self.commands);
        let repaired = all.map(|(node, commands)| async move {
            let failed = commands
                .repair(|command| announce(&node.name, command))
                .await;
            failed.into_iter().map(|error| (node.name.clone(), error))
        });
        let failed = futures_util::future::join_all(repaired).await;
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
        _ => Err(format!(
            "`{line}` does not have the form `NODE.KEY = VALUE`"
        )),
    }
}

/// Returns the key of the file from which the command for `verb` is taken.
fn key_of(verb: Verb) -> String {
    match verb {
        Verb::Silence | Verb::Unsilence => "shell".to_owned(),
        _ => verb.key(),
    }
}

fn verb(key: &str) -> Result<Verb, String> {
    let verbs = Verb::value_variants().iter().copied();
    verbs
        .clone()
        .find(|verb| key_of(*verb) == key)
        .ok_or_else(|| {
            let mut keys: Vec<String> = verbs.map(key_of).collect();
            keys.dedup();
            format!(
                "unknown key `{key}`; the keys are address, {}",
                keys.join(", ")
            )
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<ExternalCluster, String> {
        ExternalCluster::parse(Path::new("f"), text).map_err(|error| error.to_string())
    }

    #[test]
    fn nodes_and_their_commands_are_read() {
        let text = "# a group\n n0.address = 127.0.0.1:1\nn1.address=127.0.0.1:2\n\
                    n2.address=127.0.0.1:3\nn1.kill = kill -9 $(cat a=b)\n";
        let external = parse(text).unwrap();
        assert_eq!(external.nodes[2].address.port(), 3);
        assert_eq!(external.command(1, Verb::Kill), Some("kill -9 $(cat a=b)"));
        assert_eq!(external.command(0, Verb::Kill), None);
    }

    #[test]
    fn a_drill_is_skipped_if_it_would_silence_itself_or_leave_a_witness_running() {
        let example = include_str!("../../../../conf/drill-group.conf");
        let external = parse(&example.replace("10.0.0.", "203.0.113.")).unwrap();
        assert_eq!(external.name_servers.len(), 3);
        assert_eq!(external.lacks(Kind::SilentMachine), None);
        assert_eq!(external.lacks(Kind::MajorityLoss), None);
        for (from, to, kind, expected) in [
            (
                "10.0.0.",
                "127.0.0.",
                Kind::SilentMachine,
                "another machine",
            ),
            ("n1.shell", "#", Kind::SilentMachine, "`n1.shell`"),
            ("n2.", "#", Kind::MajorityLoss, "three data nodes"),
        ] {
            let external = parse(&example.replace(from, to)).unwrap();
            let reason = external.lacks(kind).unwrap();
            assert!(reason.contains(expected), "{reason}");
        }
    }

    #[test]
    fn errors_name_the_problem_and_its_line() {
        let two = "n0.address=127.0.0.1:1\nn1.address=127.0.0.1:2\n";
        for (text, expected) in [
            (
                "n0.address".to_owned(),
                "f line 1: `n0.address` does not have the form `NODE.KEY = VALUE`",
            ),
            (
                format!("{two}n0.smash = x"),
                "f line 3: unknown key `smash`",
            ),
            ("n0.address=127.0.0.1:1".to_owned(), "f: too few nodes"),
            (format!("{two}n0.silence = x"), "f line 3: unknown key"),
            (format!("{two}n2.kill = x"), "f: n2 has no address"),
        ] {
            let error = parse(&text).unwrap_err();
            assert!(error.starts_with(expected), "{error}");
        }
    }
}

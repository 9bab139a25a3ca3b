//! A `broker.conf` in preparation.

use std::path::Path;

use quorumlog_config::live::Values;
use quorumlog_config::{
    AddressClaim, Config, LocalMachine, Variables, raw_properties, without_key,
};

use super::description::{self, GroupDescription, NodeDescription};
use super::error::FolderError;

pub(super) const SECURITY_DIR: &str = "/etc/quorumlog/security";

/// The original lines keep their numbers, so that errors point into the operator's file.
pub(super) struct Draft {
    pub origin: String,
    pub text: String,
}

impl Draft {
    pub fn new(origin: &Path, text: &str) -> Result<Draft, FolderError> {
        let draft = Draft {
            origin: origin.display().to_string(),
            text: format!("{}\n", text.trim_end_matches('\n')),
        };
        if raw_properties(&draft.text).is_err() {
            // Without this error, a syntax error would appear as a missing key.
            draft.parse()?;
        }
        Ok(draft)
    }

    pub fn get(&self, key: &str) -> Option<String> {
        properties(&self.text).remove(key)
    }

    pub fn set(&mut self, key: &str, value: &str, reason: &str) {
        if self.get(key).as_deref() != Some(value) {
            let others = without_key(&self.text, key);
            let value = value.replace('\\', "\\\\");
            self.text = format!("{others}\n# {reason}\n{key} = {value}\n");
        }
    }

    pub fn set_default(&mut self, key: &str, value: &str, reason: &str) {
        if self.get(key).is_none() {
            self.set(key, value, reason);
        }
    }

    /// Sets keys that an operator has written. An empty value removes a key.
    pub fn apply(&mut self, keys: &Values, reason: &str) -> Result<(), FolderError> {
        for (key, value) in keys {
            self.set(key, value, reason);
            if self.get(key).unwrap_or_default() != *value {
                return Err(FolderError::Setting(key.clone()));
            }
        }
        Ok(())
    }

    /// Validates the text with the parser of the nodes. Blocks on DNS.
    pub fn parse(&self) -> Result<Config, FolderError> {
        // The admin's machine may be a node, whose own secrets the admin cannot read.
        let text = self.text.replace(SECURITY_DIR, "/nonexistent");
        Ok(Config::read_all(
            &text,
            &Variables::default(),
            &self.origin,
            &OtherMachine,
        )?)
    }
}

/// Returns the keys of a file that have a value. A file with a syntax error has none.
pub(super) fn properties(text: &str) -> Values {
    let mut values = raw_properties(text).unwrap_or_default();
    values.retain(|_, value| !value.is_empty());
    values
}

/// Describes the group of existing files. Each node has the base `base/HOST.conf`.
pub(super) fn describe(drafts: &[Draft]) -> Result<GroupDescription, FolderError> {
    let first = drafts.first().ok_or(FolderError::Incomplete)?;
    let mut group = GroupDescription::default();
    let name = first.get("brokerName");
    group.name = match &name {
        Some(name) => name.clone(),
        None => first.parse()?.broker_name,
    };
    for (at, draft) in drafts.iter().enumerate() {
        if draft.get("brokerName") != name {
            return Err(FolderError::Mismatch("brokerName"));
        }
        let host = draft
            .get("brokerIP1")
            .and_then(|value| description::host(&value).ok());
        let host = host.ok_or_else(|| FolderError::NoHost(draft.origin.clone()))?;
        let id = draft
            .get("dLegerSelfId")
            .unwrap_or_else(|| format!("n{at}"));
        let node = NodeDescription {
            base: Some(format!("base/{host}.conf").into()),
            witness: draft
                .get("witness")
                .is_some_and(|flag| flag.eq_ignore_ascii_case("true")),
            host,
            ..NodeDescription::default()
        };
        if group.nodes.insert(id, node).is_some() {
            return Err(FolderError::Incomplete);
        }
    }
    let lists: Vec<_> = drafts
        .iter()
        .filter_map(|draft| draft.get("dLegerPeers"))
        .collect();
    for list in &lists {
        group.set_peers(list)?;
    }
    let entries = |list| description::peer_entries(list).collect::<std::collections::BTreeSet<_>>();
    let described = group.peers();
    if lists
        .iter()
        .any(|list| entries(list) != entries(&described))
    {
        return Err(FolderError::Mismatch("their members"));
    }
    Ok(group)
}

/// A node's future machine. The directories and ports of this machine say nothing about it.
struct OtherMachine;

impl LocalMachine for OtherMachine {
    fn owner_of(&self, _dir: &Path) -> Option<u64> {
        None
    }

    fn claim(&self, _address: &str) -> AddressClaim {
        AddressClaim::Elsewhere
    }
}

//! Adds a description to a folder of version 1.0.0. The secrets stay as they are.

use std::collections::BTreeSet;
use std::path::Path;

use quorumlog_client::tls::generate_secret;
use quorumlog_config::live::Values;
use quorumlog_config::without_key;

use super::checks::checked_groups;
use super::description::{self, DERIVED_KEYS, Description, host_of};
use super::draft::{self, Draft, properties};
use super::error::FolderError;
use super::files::{self, BROKER_CONF, KEEPALIVED_CONF};
use super::folder::{FORMER_HOSTS, Folder, HOSTS, PROMETHEUS_PASSWORD, read};
use crate::secure::{Content, Entries, SecureError};

/// The start of a file that was not derived from a file of RocketMQ.
const OWN_FILE: &str = "# Written by `quorumlog init`";
/// Version 1.0.0 lacks this key, so its absence is no decision of the operator.
const NEW_KEY: &str = "brokerGroupAddressCheck";

/// Converts the folder. The description is written last, so an interrupted call can be repeated.
pub(super) fn convert(dir: &Path) -> Result<(), FolderError> {
    if dir.join(description::FILE).exists() {
        return Err(FolderError::Converted);
    }
    let mut folder = Folder::with(dir, Description::default())?;
    let parent = if dir.join(FORMER_HOSTS).exists() {
        FORMER_HOSTS
    } else {
        HOSTS
    };
    let hosts = folder.host_folders(parent);
    let paths = hosts.iter().map(|host| host.join(BROKER_CONF));
    let mut drafts = paths
        .map(|path| Draft::new(&path, &read(&path)?))
        .collect::<Result<Vec<_>, _>>()?;
    let mut group = draft::describe(&drafts)?;
    group.address = drafts[0]
        .get("brokerGroupAddress")
        .and_then(|address| host_of(&address));
    let has_keepalived = hosts.iter().any(|host| host.join(KEEPALIVED_CONF).exists());
    group.external_balancer = group.address.is_some() && !has_keepalived;
    group.needs_import = read(&hosts[0].join("install"))?.contains("\nneeds_import=true\n");
    folder.description.groups.push(group);
    match without_bases(&folder, &drafts) {
        Some(plain) => folder = plain,
        None => {
            release_whitelists(&mut drafts);
            folder.add_bases(&drafts);
        }
    }
    let password = Content::Private(generate_secret().map_err(SecureError::Io)? + "\n");
    folder
        .sources
        .entry(PROMETHEUS_PASSWORD.into())
        .or_insert(password);
    let rendered = files::render(&folder, &checked_groups(&folder)?);
    std::fs::rename(dir.join(parent), dir.join(FORMER_HOSTS)).map_err(SecureError::Io)?;
    keep_former_files(&folder, &rendered).map_err(SecureError::Io)?;
    folder.store(&rendered)?;
    folder.mark_formed(&folder.description.groups[0].name)?;
    let text = Content::Public(folder.description.text());
    Ok(text
        .store(&folder.path(description::FILE))
        .map_err(SecureError::Io)?)
}

/// Copies the files that will be replaced, because the operator may have edited them.
fn keep_former_files(folder: &Folder, rendered: &Entries) -> std::io::Result<()> {
    for name in rendered.keys().filter(|name| !name.starts_with(HOSTS)) {
        let copy = folder
            .path(FORMER_HOSTS)
            .join(name.file_name().unwrap_or_default());
        if folder.path(name).exists() && !copy.exists() {
            std::fs::copy(folder.path(name), copy)?;
        }
    }
    Ok(())
}

/// Removes each whitelist that names exactly the hosts, so that it follows later changes of them.
fn release_whitelists(drafts: &mut [Draft]) {
    let hosts: BTreeSet<_> = drafts
        .iter()
        .filter_map(|draft| draft.get("brokerIP1"))
        .collect();
    for draft in drafts
        .iter_mut()
        .filter(|draft| draft.get("securityDir").is_none())
    {
        let list = draft.get("adminWhitelist").unwrap_or_default();
        if hosts == list.split(';').map(String::from).collect() {
            draft.text = without_key(&draft.text, "adminWhitelist");
        }
    }
}

/// Describes the files by their differences from the template, if a description can hold those.
fn without_bases(folder: &Folder, drafts: &[Draft]) -> Option<Folder> {
    let mut plain = folder.clone();
    for node in plain.description.groups[0].nodes.values_mut() {
        node.base = None;
    }
    let defaults = checked_groups(&plain).ok()?.remove(0).nodes;
    let group = &mut plain.description.groups[0];
    for (node, default) in group.nodes.values_mut().zip(defaults) {
        let draft = drafts.iter().find(|draft| {
            draft.text.starts_with(OWN_FILE) && draft.get("brokerIP1").as_ref() == Some(&node.host)
        })?;
        node.keys = differences(&properties(&default.text), properties(&draft.text));
    }
    group.keys = group.nodes.values().next()?.keys.clone();
    group.keys.retain(|key, value| {
        group
            .nodes
            .values()
            .all(|node| node.keys.get(key) == Some(value))
    });
    for node in group.nodes.values_mut() {
        node.keys.retain(|key, _| !group.keys.contains_key(key));
    }
    checked_groups(&plain).is_ok().then_some(plain)
}

fn differences(defaults: &Values, mut keys: Values) -> Values {
    for key in defaults.keys().filter(|key| *key != NEW_KEY) {
        keys.entry(key.clone()).or_default();
    }
    keys.retain(|key, value| {
        defaults.get(key) != Some(value) && !DERIVED_KEYS.contains(&key.as_str())
    });
    keys
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::deployment::init::tests::{CONTROLLER, DLEDGER, NEW, OLD, Workspace};

    #[test]
    fn a_conversion_keeps_the_keys_and_the_edited_files() {
        const FILE: &str = "hosts/10.9.0.2/broker.conf";
        for (keys, words) in [("", NEW), (DLEDGER, OLD), (CONTROLLER, OLD)] {
            let workspace = Workspace::new(keys);
            workspace.init(words).unwrap();
            for host in 1..=3 {
                let name = format!("hosts/10.9.0.{host}/broker.conf");
                let head = if keys.is_empty() { OWN_FILE } else { "" };
                let text = format!("{head}\n{}\nmaxMessageSize=9999\n", workspace.read(&name));
                std::fs::write(workspace.path(&name), text).unwrap();
                let _ = std::fs::remove_file(workspace.path(&format!("base/10.9.0.{host}.conf")));
            }
            std::fs::write(workspace.path("drill-group.conf"), "edited").unwrap();
            let before = properties(&workspace.read(FILE));
            // The second round is the repetition of an interrupted call.
            for _ in 0..2 {
                std::fs::remove_file(workspace.path(description::FILE)).unwrap();
                convert(&workspace.path("")).unwrap();
                assert_eq!(properties(&workspace.read(FILE)), before);
                assert_eq!(workspace.read("hosts-1.0.0/drill-group.conf"), "edited");
            }
        }
    }
}

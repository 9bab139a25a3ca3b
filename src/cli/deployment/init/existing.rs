//! Adapts RocketMQ's files to new machines and to a new name.

use std::collections::BTreeMap;

use super::args::InitArgs;
use crate::deployment::description::bracketed;
use crate::deployment::draft::Draft;
use crate::deployment::error::FolderError;
use crate::deployment::folder;

/// Returns the adapted files, and their `brokerName` if `--set` has changed it. Blocks.
pub(super) fn read(args: &InitArgs) -> Result<(Vec<Draft>, Option<String>), FolderError> {
    let drafts = args
        .from
        .iter()
        .map(|path| Draft::new(path, &folder::read(path)?));
    let mut drafts = drafts.collect::<Result<Vec<_>, _>>()?;
    if !args.hosts.is_empty() && args.hosts.len() != drafts.len() {
        return Err(FolderError::HostPerFile);
    }
    let mut hosts_by_id = BTreeMap::new();
    for (draft, host) in drafts.iter().zip(&args.hosts) {
        if let Some(id) = draft.get("dLegerSelfId") {
            hosts_by_id.insert(id, bracketed(host));
        }
    }
    for (draft, host) in drafts.iter_mut().zip(&args.hosts) {
        relocate(draft, host, &hosts_by_id)?;
    }
    // A name that an old file has, or may have by default, still needs the old data.
    let is_new = |name: &str| {
        let mut old_names = drafts.iter().map(|draft| draft.get("brokerName"));
        old_names.all(|old| old.is_some_and(|old| old != name))
    };
    let Some(name) = args.broker_name() else {
        return Ok((drafts, None));
    };
    let former_name = drafts[0].get("brokerName").filter(|_| is_new(name));
    for draft in &mut drafts {
        draft.set("brokerName", name, "From `quorumlog init --set`.");
        if former_name.is_some() && draft.get("dLegerGroup").is_some() {
            draft.set("dLegerGroup", name, "The group has a new brokerName.");
        }
    }
    Ok((drafts, former_name))
}

/// Replaces the addresses of the old machines. Fails if a member has no new machine.
fn relocate(
    draft: &mut Draft,
    host: &str,
    hosts_by_id: &BTreeMap<String, String>,
) -> Result<(), FolderError> {
    let reason = "The group runs on new machines.";
    if let Some(old_host) = draft.get("brokerIP1") {
        for key in ["bindAddress", "metricsPromExporterHost"] {
            if draft.get(key).as_ref() == Some(&old_host) {
                draft.set(key, host, reason);
            }
        }
    }
    draft.set("brokerIP1", host, reason);
    if let Some(old_peers) = draft.get("dLegerPeers") {
        let peers: Option<Vec<String>> = old_peers
            .split(';')
            .map(str::trim)
            .filter(|peer| !peer.is_empty())
            .map(|peer| relocated_peer(peer, hosts_by_id))
            .collect();
        let peers = peers.ok_or(FolderError::Incomplete)?;
        draft.set("dLegerPeers", &peers.join(";"), reason);
    }
    Ok(())
}

/// Returns an entry of `dLegerPeers` with the member's new host and its old port.
fn relocated_peer(peer: &str, hosts_by_id: &BTreeMap<String, String>) -> Option<String> {
    let (id, address) = peer.split_once('-')?;
    let (_, port) = address.rsplit_once(':')?;
    Some(format!("{id}-{}:{port}", hosts_by_id.get(id)?))
}

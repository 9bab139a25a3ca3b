//! The check for surviving members that precedes a recovery or a salvage.
//!
//! The operator has often replaced the old members in the configuration, so the survey also calls
//! the addresses that the directory records. A running node with data prevents the recovery: it may
//! lead, or have a more recent log. Only a witness without a leader may run. Silence proves
//! nothing, so the survey reports it to the operator.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use futures_util::future::join_all;
use quorumlog_runtime::env::{Env, Files};

use super::error::OfflineError;
use crate::group::RaftConfig;
use crate::log::{AddressList, base_name, is_rehearsal, supersedes};
use crate::peer::{NoAnswer, RollCallAnswer, roll_call};
use crate::types::{EntryId, Members};

/// Time that another node gets to answer a roll call.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of a survey that has found no obstacle.
#[derive(Default)]
pub(super) struct Survey {
    /// The running witnesses without a leader, by peer address.
    pub witnesses: BTreeMap<String, RollCallAnswer>,
    /// The peer addresses that did not respond.
    pub silent: Vec<String>,
}

/// The meaning of a running node for a recovery.
#[derive(Debug, PartialEq, Eq)]
enum Survivor {
    /// The node has no data of this group.
    Unrelated,
    IdleWitness,
    HasData,
    LaterGeneration,
}

fn classify(group: &str, answer: &RollCallAnswer) -> Survivor {
    let is_copy = is_rehearsal(&answer.group) && answer.group != group;
    if supersedes(&answer.group, group) {
        Survivor::LaterGeneration
    } else if answer.is_blank || is_copy || base_name(&answer.group) != base_name(group) {
        Survivor::Unrelated
    } else if answer.is_idle_witness {
        Survivor::IdleWitness
    } else {
        Survivor::HasData
    }
}

/// Returns the addresses in a membership: those of a master, of slaves and of learners.
pub(super) fn addresses_in(members: &Members) -> BTreeSet<String> {
    let peers = members.nodes.values();
    peers.map(|peer| peer.address.clone()).collect()
}

/// Returns the voters' addresses that `dir` records. A damaged address counts as unknown.
pub(super) fn recorded_voters(files: &dyn Files, dir: &Path) -> BTreeSet<String> {
    let mut voters = AddressList::Voters.read(files, dir).unwrap_or_default();
    voters.retain(|address| {
        let port = address
            .rsplit_once(':')
            .map(|(_, port)| port.parse::<u16>());
        matches!(port, Some(Ok(_))) && address.bytes().all(|byte| byte.is_ascii_graphic())
    });
    voters
}

/// Returns whether `members` has more voters than the number of `recorded` addresses. A sole voter
/// needs no record: a single broker has no peer address, and the log names a master with slaves.
pub(super) fn lacks_voters(members: &Members, recorded: usize) -> bool {
    members.voters.iter().any(|set| set.len() > recorded.max(1))
}

impl Survey {
    /// Calls the configured peers and `addresses`. The recovered log ends with `ours`.
    pub async fn run(
        config: &RaftConfig,
        env: &Env,
        mut addresses: BTreeSet<String>,
        ours: EntryId,
    ) -> Result<Survey, OfflineError> {
        let own = &config.peers[&config.node];
        // An old member may still run at this node's address, from another directory.
        addresses.extend(config.peers.values().filter(|peer| *peer != own).cloned());
        addresses.retain(|address| !address.is_empty());
        // A roll call does not depend on the node id and the generation at an address.
        let mut calls = Vec::new();
        for address in &addresses {
            calls.push(roll_call(&*env.net, own, address, PROBE_TIMEOUT));
        }
        let answers = join_all(calls).await;
        let mut survey = Survey::default();
        for (address, answer) in addresses.iter().cloned().zip(answers) {
            match answer {
                Err(_) if address == *own => {}
                Err(NoAnswer::Rejected) => return Err(OfflineError::Rejected(address)),
                Err(NoAnswer::Unreachable) => survey.silent.push(address),
                Ok(answer) => match classify(&config.group, &answer) {
                    Survivor::Unrelated => {}
                    Survivor::IdleWitness => {
                        survey.witnesses.insert(address, answer);
                    }
                    Survivor::HasData => return Err(has_data(address, &answer, ours)),
                    Survivor::LaterGeneration => {
                        return Err(OfflineError::Superseded(answer.group));
                    }
                },
            }
        }
        Ok(survey)
    }
}

/// Like [`Survey::run`], but also fails if a witness is running.
pub(super) async fn check_peers(
    config: &RaftConfig,
    env: &Env,
    addresses: BTreeSet<String>,
    ours: EntryId,
) -> Result<(), OfflineError> {
    let mut survey = Survey::run(config, env, addresses, ours).await?;
    match survey.witnesses.pop_first() {
        Some((address, answer)) => Err(has_data(address, &answer, ours)),
        None => Ok(()),
    }
}

fn has_data(address: String, answer: &RollCallAnswer, ours: EntryId) -> OfflineError {
    OfflineError::PeerHasData {
        address,
        theirs: answer.last,
        ours,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_voter_of_a_group_needs_a_recorded_address() {
        for (voters, recorded, expected) in [
            (1, 0, false),
            (3, 0, true),
            (3, 2, true),
            (3, 3, false),
            (3, 4, false),
        ] {
            let members = Members {
                voters: vec![(1..=voters).collect()],
                nodes: Default::default(),
            };
            assert_eq!(lacks_voters(&members, recorded), expected, "{members:?}");
        }
    }

    #[test]
    fn only_a_node_of_the_same_group_affects_a_recovery() {
        for (group, is_blank, is_idle_witness, expected) in [
            ("g.recovered-5", false, false, Survivor::HasData),
            ("g.recovered-5", false, true, Survivor::IdleWitness),
            ("g.recovered-5", true, true, Survivor::Unrelated),
            ("g", false, false, Survivor::HasData),
            ("g.recovered-6", true, false, Survivor::LaterGeneration),
            ("g.recovered-rehearsal-6", false, false, Survivor::Unrelated),
            ("other", false, false, Survivor::Unrelated),
        ] {
            let answer = RollCallAnswer {
                group: group.to_string(),
                node: 1,
                is_blank,
                last: None,
                is_idle_witness,
            };
            assert_eq!(classify("g.recovered-5", &answer), expected, "{answer:?}");
        }
    }
}

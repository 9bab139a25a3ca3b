//! Conversion of a master and its slaves into a group of voters. It runs before Raft starts.

use std::collections::BTreeSet;
use std::time::Duration;

use quorumlog_runtime::env::Env;
use tokio::time::sleep;

use super::rules::master_of;
use crate::group::before_start::StartupPeers;
use crate::group::config::{RaftConfig, StartError};
use crate::group::membership::lost_data_rules::Others;
use crate::log::format::codec::{Kind, encode_members};
use crate::log::{Log, NewEntry, Vote};
use crate::peer::{ConfigChecksum, Identity};
use crate::types::{EntryId, Members, NodeId, NodeName, Peer, candidate_of, epoch_of};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

fn core(error: std::io::Error) -> StartError {
    StartError::Core(error.to_string())
}

/// Makes all configured peers voters, if this node is the sole voter.
///
/// No joint consensus is needed: no other node can be leader under the old membership, and no node
/// campaigns without the new one.
pub(crate) async fn expand_to_voters(
    config: &RaftConfig,
    log: &Log,
    us: &Identity,
    env: &Env,
) -> Result<(), StartError> {
    let members = log.last_members().await.map_err(core)?.unwrap_or_default();
    let voted_for = log.vote().map(|vote| candidate_of(vote.voted_for));
    if master_of(&members) != Some(config.node) || voted_for != Some(config.node) {
        return Ok(());
    }
    let level = members.level();
    let slaves = members.nodes.into_keys();
    let slaves = slaves.filter(|node| *node != config.node).collect();
    let tag = ConfigChecksum::of(&config.peers, &config.must_match);
    let startup_peers = StartupPeers::open(config, log, us, env, &config.peers).await?;
    let mut named = None;
    let allowed = loop {
        match may_expand(log.appended(), &slaves, &startup_peers.ask().await, tag) {
            Err(why @ CannotExpand::Absent(node)) => {
                if named.replace(node) != Some(node) {
                    tracing::warn!("this master is waiting to form a group with its slaves: {why}");
                }
                sleep(POLL_INTERVAL).await;
            }
            allowed => break allowed,
        }
    };
    startup_peers.close().await;
    allowed.map_err(|why| {
        StartError::State(format!(
            "this master cannot form a group with its slaves: {why} \
             (docs/guides/runbooks.md#grow-a-pair-into-a-group)"
        ))
    })?;
    let vote = Vote {
        term: log.vote().map_or(0, |vote| vote.term) + 1,
        voted_for: config.node,
        committed: false,
    };
    log.save_vote(vote).await.map_err(core)?;
    let voters = || config.peers.keys().copied();
    let mut members = Members {
        voters: vec![voters().collect()],
        nodes: voters().map(|node| (node, Peer::default())).collect(),
    };
    members.set_level(level);
    append_members(log, &members).await.map_err(core)?;
    tracing::info!(
        voters = config.peers.len(),
        "the master and its slaves now form a group that elects its leader"
    );
    Ok(())
}

/// Reason why a master cannot turn the nodes of `dLegerPeers` into voters.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum CannotExpand {
    #[error("{} is not running with the same dLegerGroup and dLegerPeers", NodeName(*.0))]
    Absent(NodeId),
    #[error("slave {} is not in dLegerPeers: add it there, or remove it from the master with \
         `quorumlog replica remove BROKER_ID`", NodeName(*.0))]
    LeftOut(NodeId),
    #[error(
        "{} has a log but is not a slave of this master: move its data directory to a safe place, \
         and start it with an empty one",
        NodeName(*.0)
    )]
    NotASlave(NodeId),
    #[error("the log of {} is not a prefix of this master's log: run master and slaves with their \
         previous configuration until all are in sync", NodeName(*.0))]
    Differs(NodeId),
    #[error(
        "the messages are not on a majority of dLegerPeers: run this node as a master and add \
         slaves first"
    )]
    TooFewCopies,
}

/// Decides whether a master whose log ends with `last` may make all `others` voters.
///
/// Every non-empty log must be a prefix of the master's that ends in the same term, because voters
/// never truncate an applied entry. A majority must be intact, or the empty nodes could not resync.
fn may_expand(
    last: Option<EntryId>,
    slaves: &BTreeSet<NodeId>,
    others: &Others,
    config: ConfigChecksum,
) -> Result<(), CannotExpand> {
    if let Some(slave) = slaves.iter().find(|slave| !others.contains_key(slave)) {
        return Err(CannotExpand::LeftOut(*slave));
    }
    let term = |last: Option<EntryId>| last.map_or(0, |last| last.term);
    let mut copies = 1;
    for (node, status) in others {
        let status = status.filter(|status| status.config.same_nodes(config));
        let status = status.ok_or(CannotExpand::Absent(*node))?;
        if status.last.is_none() {
            continue;
        }
        if !slaves.contains(node) {
            return Err(CannotExpand::NotASlave(*node));
        }
        let voted = status.voted.map_or(0, |(term, _)| epoch_of(term));
        if status.last > last || term(status.last) != term(last) || voted > epoch_of(term(last)) {
            return Err(CannotExpand::Differs(*node));
        }
        copies += usize::from(!status.needs_resync);
    }
    if 2 * copies > others.len() + 1 {
        Ok(())
    } else {
        Err(CannotExpand::TooFewCopies)
    }
}

/// Durably appends a membership entry in the term of this node's vote.
async fn append_members(log: &Log, members: &Members) -> std::io::Result<()> {
    let entry = NewEntry {
        kind: Kind::Membership,
        id: EntryId {
            term: log.vote().map_or(0, |vote| vote.term),
            index: log.appended().map_or(0, |last| last.index + 1),
        },
        payload: encode_members(members).into(),
    };
    log.append(vec![entry], Box::new(|_| {}))?;
    log.barrier().await
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::peer::PeerStatus;
    use crate::types::first_term_of;

    fn id(term: u64, index: u64) -> Option<EntryId> {
        Some(EntryId { term, index })
    }

    fn status(voted: (u64, NodeId), last: Option<EntryId>) -> Option<PeerStatus> {
        Some(PeerStatus {
            incarnation: 1,
            is_founder: false,
            slowness: Default::default(),
            needs_resync: false,
            voted: Some(voted),
            last,
            leads: None,
            disk_percent: 0,
            is_witness: false,
            stored: None,
            levels: Default::default(),
            contacts: Default::default(),
            accepts: None,
            config: ConfigChecksum::of(&BTreeMap::new(), &[]),
        })
    }

    #[test]
    fn expansion_requires_that_every_log_is_a_prefix_of_the_masters() {
        use CannotExpand::*;
        let term = first_term_of(1);
        let later = first_term_of(2);
        let slave = status((term, 1), id(term, 80));
        let empty = status((0, 0), None);
        let resyncing = slave.map(|status| PeerStatus {
            needs_resync: true,
            ..status
        });
        let config = ConfigChecksum::of(&BTreeMap::from([(2, String::new())]), &[]);
        let with_old_keys = slave.map(|status| PeerStatus { config, ..status });
        // Columns: id of the master's slave, status of node 2, status of node 3, expected result.
        for (known, second, third, expected) in [
            (2, slave, empty, Ok(())),
            (4, slave, empty, Err(LeftOut(4))),
            (2, slave, None, Err(Absent(3))),
            (2, with_old_keys, empty, Err(Absent(2))),
            (2, slave, slave, Err(NotASlave(3))),
            (2, status((term, 1), id(term, 91)), empty, Err(Differs(2))),
            (2, status((5, 2), id(5, 80)), empty, Err(Differs(2))),
            (2, status((later, 2), id(term, 80)), empty, Err(Differs(2))),
            (2, resyncing, empty, Err(TooFewCopies)),
            (2, empty, empty, Err(TooFewCopies)),
        ] {
            let others = Others::from([(2, second), (3, third)]);
            let config = ConfigChecksum::of(&BTreeMap::new(), &[]);
            assert_eq!(
                may_expand(id(term, 90), &[known].into(), &others, config),
                expected,
                "{others:?}"
            );
        }
    }
}

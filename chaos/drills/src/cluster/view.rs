//! The Raft state that nodes report in their runtime info, and the leader that follows from it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use futures_util::future::join_all;

use crate::wire::{Connection, WireError};

const VIEW_WITHIN: Duration = Duration::from_secs(1);

/// The Raft state that one node reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    /// Whether the node considers itself the leader.
    pub leads: bool,
    /// The node's current term.
    pub term: u64,
    /// Id of the leader that the node knows, or an empty string if it knows no leader.
    pub leader: String,
    /// Whether the node serves requests from its own state. A node that is not ready forwards them
    /// to the leader.
    pub ready: bool,
    /// Index of the last appended entry.
    pub appended: Option<u64>,
    /// Index of the last fsynced entry.
    pub durable: Option<u64>,
    /// Index of the last entry known to be committed.
    pub committed: Option<u64>,
    /// Index of the last applied entry.
    pub applied: Option<u64>,
}

impl View {
    /// Queries the node at `address`. `within` is the timeout for connecting and for the request.
    ///
    /// # Errors
    ///
    /// Fails if the request fails or the response has no Raft state.
    pub async fn of(address: SocketAddr, within: Duration) -> Result<View, WireError> {
        let connection = Connection::open(address, within).await?;
        let table = connection.runtime_info().await?;
        View::read(&table)
            .ok_or_else(|| WireError::Malformed("the runtime info has no Raft state".to_owned()))
    }

    /// Parses a runtime info table. Returns `None` if the role, term or leader field is missing.
    pub fn read(table: &BTreeMap<String, String>) -> Option<View> {
        let index = |name: &str| table.get(name).and_then(|text| text.parse().ok());
        Some(View {
            leads: table.get("raftRole")?.eq_ignore_ascii_case("leader"),
            term: index("raftTerm")?,
            leader: table.get("raftLeader")?.clone(),
            ready: table
                .get("raftReady")
                .is_some_and(|reported| reported == "true"),
            appended: index("raftAppended"),
            durable: index("raftDurable"),
            committed: index("raftCommitted"),
            applied: index("raftApplied"),
        })
    }
}

/// The index and the state of each queried node. The state is `None` if the node did not respond.
pub type Views = Vec<(usize, Option<View>)>;

/// Queries the nodes concurrently.
pub async fn views(nodes: impl IntoIterator<Item = (usize, SocketAddr)>) -> Views {
    let ask = async |(at, address)| (at, View::of(address, VIEW_WITHIN).await.ok());
    join_all(nodes.into_iter().map(ask)).await
}

/// Returns the node that claims leadership in the highest term. A former leader may not know yet
/// that it was replaced.
pub fn newest_leader(views: &[(usize, Option<View>)]) -> Option<usize> {
    views
        .iter()
        .filter_map(|(at, view)| Some((at, view.as_ref()?)))
        .filter(|(_, view)| view.leads)
        .max_by_key(|(_, view)| view.term)
        .map(|(at, _)| *at)
}

/// Returns the leader if all nodes responded and agree on its term and id.
pub fn agreed_leader(views: &[(usize, Option<View>)]) -> Option<usize> {
    let leader = newest_leader(views)?;
    let (_, Some(reported)) = views.iter().find(|(at, _)| *at == leader)? else {
        return None;
    };
    views
        .iter()
        .all(|(_, view)| {
            view.as_ref()
                .is_some_and(|view| view.term == reported.term && view.leader == reported.leader)
        })
        .then_some(leader)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(role: &str, term: u64, leader: &str) -> Option<View> {
        let table = [
            ("raftRole", role.to_owned()),
            ("raftTerm", term.to_string()),
            ("raftLeader", leader.to_owned()),
        ];
        let table = table.into_iter().map(|(k, v)| (k.to_owned(), v)).collect();
        View::read(&table)
    }

    #[test]
    fn a_leader_is_agreed_on_when_all_name_it_in_its_term() {
        let views = [(0, view("leader", 4, "1")), (2, view("follower", 4, "1"))];
        assert_eq!(
            (agreed_leader(&views), newest_leader(&views)),
            (Some(0), Some(0))
        );
        for other in [view("follower", 3, "1"), view("follower", 4, ""), None] {
            let views = [(0, view("leader", 4, "1")), (2, other)];
            assert_eq!(
                (agreed_leader(&views), newest_leader(&views)),
                (None, Some(0))
            );
        }
    }

    #[test]
    fn the_leader_with_the_higher_term_wins() {
        let views = [(0, view("leader", 4, "1")), (1, view("leader", 5, "2"))];
        assert_eq!(
            (agreed_leader(&views), newest_leader(&views)),
            (None, Some(1))
        );
    }
}

//! Finds the voter at each address of `controllerAddr`.
//!
//! In controller mode the configuration lists addresses but no node ids. A voter's id is in its
//! data directory, so it moves with the directory, and the nodes learn each other's ids from a roll
//! call on the peer port:
//!
//! 1. Before it starts, a voter asks all other addresses. It does not start if another process with
//!    data has its id, because one of the two directories is then a copy.
//! 2. A voter that has left an address which is still in the list waits until that address answers
//!    with another id. Otherwise it may be a copy of a directory that is still there.
//! 3. A blank voter, which has no entry and no vote, takes an id that no other voter has.
//! 4. While a voter is unreachable, a running node repeats the roll call and redirects its links.
//!    It restarts, and so returns to step 1, if an answer contradicts its own id.
//!
//! # Safety
//!
//! A wrong guess costs only time, because the handshake of a link checks the ids at both ends. A
//! blank voter neither votes nor stores an entry before it has a link to every other id, which
//! proves that its own id is free. A copy cannot be detected if the original directory stays
//! stopped and its address leaves the list. That case is the same as a rolled-back directory.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorumlog_config::{CONTROLLERS_FILE, Config, assign_voters, controller_voters};
use quorumlog_raft::log::{
    base_name, forget_identity, identity_in, is_blank, is_rehearsal, supersedes,
};
use quorumlog_raft::{Group, NodeId, NodeName, RollCallAnswer, roll_call};
use quorumlog_runtime::env::Env;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::data_dir::{exists, read_text, write_text};
use super::error::StartError;

const ANSWER_WITHIN: Duration = Duration::from_secs(1);
const ROLL_CALL_INTERVAL: Duration = Duration::from_millis(500);

/// The peer address of each voter.
type Voters = BTreeMap<NodeId, String>;
/// The answers of one roll call, by address.
type Answers = BTreeMap<String, RollCallAnswer>;

/// This node, as the roll call sees it.
#[derive(Clone, Copy)]
struct Own<'a> {
    /// The id from the data directory, or `None` if the directory is blank.
    node: Option<NodeId>,
    /// The peer address. It is not in the list if this node is a learner.
    address: &'a str,
}

/// Returns the address of another process that has this node's id and has data.
fn duplicate<'a>(own: Own<'_>, answers: &'a Answers) -> Option<&'a String> {
    let same = |answer: &RollCallAnswer| Some(answer.node) == own.node && !answer.is_blank;
    let found = answers.iter().find(|(_, answer)| same(answer));
    found.map(|(address, _)| address)
}

/// Returns the address of each voter in `list`, from the answers and the previous assignment.
///
/// A blank node considers only nodes with data, so that all blank nodes divide the remaining ids in
/// the same way.
fn assign(list: &str, own: Own<'_>, answers: &Answers, previous: &Voters) -> Voters {
    let claims = |is_blank| {
        let answers = answers.iter();
        answers
            .filter(move |(_, answer)| answer.is_blank == is_blank)
            .map(|(address, answer)| (answer.node, address.as_str()))
    };
    let Some(node) = own.node else {
        return assign_voters(list, claims(false));
    };
    let previous = previous.iter().map(|(node, at)| (*node, at.as_str()));
    let known = std::iter::once((node, own.address)).chain(claims(false));
    assign_voters(list, known.chain(claims(true)).chain(previous))
}

fn node_at(voters: &Voters, address: &str) -> Option<NodeId> {
    let found = voters.iter().find(|(_, at)| *at == address);
    found.map(|(node, _)| *node)
}

/// Asks all other addresses of `list`. Answers from other groups, and from nodes that a
/// recovery has replaced, are omitted.
async fn ask_all(config: &Config, env: &Env, list: &str) -> Answers {
    let own = &config.group.peers[&config.group.node];
    let identity = identity_in(&*env.files, &config.dir);
    let generation = identity.as_ref().map(|identity| identity.group.as_str());
    let others = list.split(';').filter(|address| address != own);
    let asked = others.map(|address| async move {
        let answer = roll_call(&*env.net, own, address, ANSWER_WITHIN)
            .await
            .ok()?;
        let is_outdated = generation.is_some_and(|own| supersedes(own, &answer.group));
        let is_ours = base_name(&answer.group) == config.broker_name;
        (is_ours && !is_outdated && !is_rehearsal(&answer.group))
            .then(|| (address.to_string(), answer))
    });
    join_all(asked).await.into_iter().flatten().collect()
}

/// Durably records the voters' addresses in the data directory, in the order of their ids.
fn record(config: &Config, env: &Env, voters: &Voters) -> Result<(), StartError> {
    let list = Vec::from_iter(voters.values().map(String::as_str)).join(";");
    write_text(&*env.files, &config.dir.join(CONTROLLERS_FILE), &list)
}

/// Sets this voter's id and the other voters' addresses in `config`. Does nothing unless the node
/// is a voter in controller mode.
///
/// # Errors
///
/// Fails if another running broker has this node's id, or if the data directory cannot be written.
pub(super) async fn locate(config: &mut Config, env: &Env) -> Result<(), StartError> {
    let Some(list) = config.controllers.clone().filter(|_| config.role.is_none()) else {
        return Ok(());
    };
    let (files, path) = (&*env.files, config.dir.join(CONTROLLERS_FILE));
    let address = config.group.peers[&config.group.node].clone();
    let own = Own {
        node: (!is_blank(files, &config.dir)).then_some(config.group.node),
        address: &address,
    };
    let recorded = controller_voters(&read_text(files, &path));
    let left = own.node.and_then(|node| recorded.get(&node));
    let left = left.filter(|left| **left != address && list.split(';').any(|one| one == *left));
    let answers = ask_until_unique(config, env, &list, own, left).await?;
    let voters = assign(&list, own, &answers, &config.group.peers);
    if own.node.is_none() {
        forget_identity(files, &config.dir).map_err(quorumlog_raft::StartError::from)?;
    }
    if own.node.is_none() || !exists(files, &path) {
        record(config, env, &voters)?;
    }
    config.group.node = node_at(&voters, &address).expect("a voter's address is in the list");
    config.group.peers = voters;
    Ok(())
}

/// Repeats the roll call until the address `left`, if there is one, has answered.
async fn ask_until_unique(
    config: &Config,
    env: &Env,
    list: &str,
    own: Own<'_>,
    left: Option<&String>,
) -> Result<Answers, StartError> {
    let mut is_logged = false;
    loop {
        let answers = ask_all(config, env, list).await;
        if let Some(other) = duplicate(own, &answers) {
            return Err(StartError::DuplicateNode {
                dir: config.dir.clone(),
                node: NodeName(config.group.node),
                other: other.clone(),
            });
        }
        let Some(left) = left.filter(|left| !answers.contains_key(*left)) else {
            return Ok(answers);
        };
        if !std::mem::replace(&mut is_logged, true) {
            tracing::warn!(
                "waiting for the broker at {left}: this data directory last ran at that address, \
                 so it may be a copy of a directory that is still there. Start that broker. If it \
                 is permanently lost, replace its address in controllerAddr"
            );
        }
        sleep(ROLL_CALL_INTERVAL).await;
    }
}

/// Keeps the links to the voters pointed at the right addresses, on a voter or a learner. Notifies
/// `conflict` and returns if this node must restart because of its id. Does nothing outside
/// controller mode.
pub(super) async fn follow(config: Config, group: Group, conflict: Arc<Notify>) {
    let Some(list) = &config.controllers else {
        return;
    };
    let (env, node) = (group.env(), config.group.node);
    let is_voter = config.role.is_none();
    let mut voters = if is_voter {
        config.group.peers.clone()
    } else {
        controller_voters(list)
    };
    let mut recorded = Voters::new();
    loop {
        let unreachable = group.disconnected_peers();
        if voters.keys().any(|voter| unreachable.contains(voter)) {
            let answers = ask_all(&config, env, list).await;
            let own = Own {
                node: (!is_voter || group.status().await.appended.is_some()).then_some(node),
                address: &config.group.peers[&node],
            };
            let assigned = assign(list, own, &answers, &voters);
            let is_own_id = !is_voter || node_at(&assigned, own.address) == Some(node);
            if !is_own_id || duplicate(own, &answers).is_some() {
                return conflict.notify_one();
            }
            for (voter, address) in assigned.iter().filter(|(id, at)| voters[*id] != **at) {
                tracing::info!(
                    node = %NodeName(*voter), %address,
                    "looking for a voter at another address of controllerAddr"
                );
                group.set_peer_address(*voter, address);
            }
            voters = assigned;
        } else if is_voter && recorded != voters {
            // A link to every other id proves that no directory is a copy.
            if let Err(error) = record(&config, env, &voters) {
                tracing::warn!("{error}");
            }
            recorded = voters.clone();
        }
        sleep(ROLL_CALL_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use quorumlog_runtime::env::faulty::FaultyFiles;
    use quorumlog_runtime::env::recorded::Samples;
    use quorumlog_store::read_file;

    use super::*;

    #[test]
    fn the_file_of_the_voters_is_frozen() {
        let env = Env {
            files: Arc::new(FaultyFiles::new(1)),
            ..Env::real()
        };
        let mut config = Config::parse("brokerIP1=127.0.0.1", "test").unwrap();
        config.dir = "/node".into();
        let voters = Voters::from([(1, "b:1".to_string()), (2, "a:1".to_string())]);
        record(&config, &env, &voters).unwrap();
        let (path, mut samples) = (config.dir.join(CONTROLLERS_FILE), Samples::default());
        assert_eq!(controller_voters(&read_text(&*env.files, &path)), voters);
        samples.add(CONTROLLERS_FILE, &read_file(&*env.files, &path).unwrap());
        samples.assert_recorded("level-1/voters-file.txt");
    }

    /// Parses answers such as `b2 c3?`: an address, a node id, and `?` for a blank node.
    fn answers(text: &str) -> Answers {
        let answer = |text: &str| {
            let answer = RollCallAnswer {
                group: String::new(),
                node: text[1..2].parse().unwrap(),
                last: None,
                is_idle_witness: false,
                is_blank: text.ends_with('?'),
            };
            (text[..1].to_string(), answer)
        };
        text.split_whitespace().map(answer).collect()
    }

    #[test]
    fn ids_follow_the_directories_and_blank_nodes_share_the_rest() {
        // Columns: own id, own address, answers, previous addresses and new addresses in id order.
        for (node, address, answered, previous, expected) in [
            (None, "b", "", "c;b;a", "a;b;c"),
            (None, "b", "a1 c3?", "a;b;c", "a;b;c"),
            (None, "c", "a3 b2", "a;b;c", "c;b;a"),
            // Two blank nodes agree, whatever ids they have guessed.
            (None, "b", "a2 c1?", "a;b;c", "b;a;c"),
            (None, "c", "a2 b3?", "a;b;c", "b;a;c"),
            (Some(3), "a", "", "x;y;z", "b;c;a"),
            (Some(3), "a", "b2", "b;c;a", "c;b;a"),
            (Some(1), "a", "", "a;c;b", "a;c;b"),
            // A node with data keeps its id against a blank node.
            (Some(1), "c", "a1? b2", "c;a;b", "c;b;a"),
            (Some(1), "a", "b2? c2", "a;b;c", "a;c;b"),
            // A learner is not in the list, and an id outside the list is ignored.
            (Some(4), "l", "a2 b9", "a;b;c", "b;a;c"),
        ] {
            let (own, previous) = (Own { node, address }, controller_voters(previous));
            let assigned = assign("a;b;c", own, &answers(answered), &previous);
            assert_eq!(
                assigned,
                controller_voters(expected),
                "{address} {answered}"
            );
        }
    }

    #[test]
    fn only_two_nodes_with_data_are_duplicates() {
        for (node, answered, expected) in [
            (Some(1), "b2 c1", Some("c")),
            (Some(1), "b2 c1?", None),
            (Some(1), "b2 c2", None),
            (None, "b1", None),
        ] {
            let (own, answers) = (Own { node, address: "a" }, answers(answered));
            assert_eq!(duplicate(own, &answers).map(String::as_str), expected);
        }
    }
}

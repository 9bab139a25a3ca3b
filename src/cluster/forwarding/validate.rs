//! Checks of the requests that a peer sends to this node.

use quorumlog_raft::NodeId;

use super::wire::{BATCH_WRITES_MAX, Forwarded, PeerRequest};
use crate::protocol::names::is_retry_topic;
use crate::store::{Command, SendId};

/// The latest deadline of a send in log time, in ms. Arithmetic on it cannot overflow.
const DEADLINE_MAX_MS: i64 = 1 << 53;

/// Checks a request of the peer `from`, and returns the reason if no correct node sends it.
pub(in crate::cluster) fn check(request: &PeerRequest, from: NodeId) -> Result<(), &'static str> {
    match request {
        PeerRequest::Write(command) if !is_follower_command(command, from) => {
            Err("only the leader or another node may propose this command")
        }
        PeerRequest::Forward(_, forwarded) => check_forwarded(forwarded),
        PeerRequest::Batch(writes) if writes.len() > BATCH_WRITES_MAX => {
            Err("a batch has too many writes")
        }
        PeerRequest::Batch(writes) => {
            (writes.iter()).try_for_each(|it| check_forwarded(&it.forwarded))
        }
        _ => Ok(()),
    }
}

fn check_forwarded(forwarded: &Forwarded) -> Result<(), &'static str> {
    let is_plausible = |id: SendId| (0..=DEADLINE_MAX_MS).contains(&id.latest_ms);
    match forwarded.id.is_none_or(is_plausible) {
        true => Ok(()),
        false => Err("the deadline of a send is out of range"),
    }
}

/// Returns whether the node `from` creates `command` while it is not the leader. All other commands
/// come from handlers and background tasks that run on the leader.
fn is_follower_command(command: &Command, from: NodeId) -> bool {
    match command {
        Command::AnnounceNode(info) => info.node == from,
        Command::OpenSession { node, .. } | Command::CheckHalves { node, .. } => *node == from,
        Command::EnsureTopic(topic) => is_retry_topic(&topic.name),
        Command::EnsureGroup(_)
        | Command::Unlock { .. }
        | Command::FollowReset { .. }
        | Command::SwitchToPull { .. }
        | Command::Noop => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::TopicConfig;

    #[test]
    fn a_peer_may_propose_only_the_commands_of_a_follower() {
        let session = |node| Command::OpenSession {
            node,
            id: 7,
            replaces: None,
        };
        let topic = |name| TopicConfig::plain(name, 1, 6);
        let epoch = Command::BeginEpoch {
            wall_ms: 1,
            record: String::new(),
        };
        let trim = Command::Trim {
            position: 1,
            mins: Vec::new(),
        };
        for (command, is_accepted) in [
            (Command::Noop, true),
            (session(2), true),
            (session(3), false),
            (Command::EnsureTopic(topic("%RETRY%g")), true),
            (Command::EnsureTopic(topic("t")), false),
            (Command::PutTopic(topic("%RETRY%g")), false),
            (Command::DeleteTopic { name: "t".into() }, false),
            (epoch, false),
            (trim, false),
        ] {
            let request = PeerRequest::Write(command);
            assert_eq!(check(&request, 2).is_ok(), is_accepted, "{request:?}");
        }
    }
}

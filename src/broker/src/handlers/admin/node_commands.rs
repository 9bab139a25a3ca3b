//! The commands that a node writes on its own behalf, such as the creation of a consumer group for
//! a heartbeat. They take the same path to the log as the writes of its clients.

use quorumlog_api::{Cause, ClientResponse, Failure, Owner, ProposeRequest, RequestKind};
use quorumlog_protocol::names::is_retry_topic;
use quorumlog_raft::{NodeId, WriteKind};
use quorumlog_store::Command;
use quorumlog_store::format::codec;

use super::Admin;
use crate::handlers::context::queue_limit;
use crate::routing::endpoint::{Audience, Endpoint, Prepared};
use crate::routing::request::Request;
use crate::routing::write::{Write, kind_of};

pub(super) const ENDPOINTS: &[Endpoint<Admin>] = &[Endpoint::write(
    RequestKind::Propose,
    // The handler checks the space that the command needs.
    WriteKind::Reclaim,
    Audience::Node,
    &prepare,
    &|node, _, _| Ok(ClientResponse::Applied(node.store.applied_index())),
)];

fn prepare(node: &Admin, request: &Request) -> Result<Prepared, Failure> {
    let ProposeRequest(encoded) = request.payload();
    let command = codec::decode(encoded);
    let command = command.map_err(|error| Cause::Malformed.refusal(error.to_string()))?;
    if let Some(from) = request.forwarded_by
        && !is_follower_command(&command, from)
    {
        return Err(Cause::Denied.refusal("only the leader may propose this command"));
    }
    node.routing.check_space(kind_of(&command))?;
    // All other topics of a node are system topics, which must exist even above the limit.
    if matches!(&command, Command::EnsureTopic(topic) if is_retry_topic(&topic.name)) {
        let queues =
            queue_limit::charge(&node.routing, Owner::Node, std::slice::from_ref(&command))?;
        return Ok(Prepared::Write(Write {
            guards: vec![Box::new(queues)],
            ..command.into()
        }));
    }
    Ok(command.into())
}

/// Returns whether the node `from` creates `command` while it is not the leader. All other commands
/// come from handlers and background tasks that run on the leader.
fn is_follower_command(command: &Command, from: NodeId) -> bool {
    match command {
        Command::AnnounceNode(info) => info.node == from,
        Command::CheckHalves { node, .. } => *node == from,
        Command::EnsureTopic(topic) => is_retry_topic(&topic.name),
        Command::EnsureGroup(_)
        | Command::UnlockAll { .. }
        | Command::FollowReset { .. }
        | Command::SwitchToPull { .. }
        | Command::Noop => true,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use quorumlog_store::TopicConfig;

    use super::*;

    #[test]
    fn a_peer_may_propose_only_the_commands_of_a_follower() {
        let checks = |node| Command::CheckHalves {
            node,
            halves: Vec::new(),
        };
        let topic = |name| TopicConfig::plain(name, 1, 6);
        let trim = Command::Trim {
            position: 1,
            mins: Vec::new(),
        };
        for (command, is_accepted) in [
            (Command::Noop, true),
            (checks(2), true),
            (checks(3), false),
            (Command::EnsureTopic(topic("%RETRY%g")), true),
            (Command::EnsureTopic(topic("t")), false),
            (Command::PutTopic(topic("%RETRY%g")), false),
            (Command::DeleteTopic { name: "t".into() }, false),
            (trim, false),
        ] {
            assert_eq!(is_follower_command(&command, 2), is_accepted, "{command:?}");
        }
    }
}

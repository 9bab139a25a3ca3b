//! The consumers behind the group address, and the requests of the operator.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quorumlog_drills::rng::Rng;
use quorumlog_drills::wire::{self, Frame, Topic, WireError, code};
use quorumlog_protocol::codes::request;
use tokio::time::sleep;

use super::plan::{Change, TOPICS};
use crate::clients::connect;
use crate::host::tcp::{Interface, Machine};
use crate::member::{NODES, address};

const REQUEST_INTERVAL: Duration = Duration::from_millis(500);

/// The next action of a consumer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Heartbeat,
    Consume,
    /// The load balancer closes the connection.
    Reconnect,
    Leave,
}

/// A consumer that sends no heartbeat after a reconnect, like the Java 4.9 and Go clients.
pub(super) struct Consumer {
    pub id: &'static str,
    pub group: String,
    pub interface: Interface,
    pub next: Rc<Cell<Action>>,
}

impl Consumer {
    /// Connects to random nodes until the consumer has left its group.
    pub async fn run(self, mut rng: Rng) {
        while !matches!(self.use_node(rng.below(NODES)).await, Ok(Action::Leave)) {
            sleep(REQUEST_INTERVAL).await;
        }
    }

    /// Returns the action that has ended the connection.
    async fn use_node(&self, node: Machine) -> Result<Action, WireError> {
        let to = connect(&self.interface, address(node)).await?;
        loop {
            match self.next.get() {
                Action::Heartbeat => {
                    let consumer = wire::Consumer::new(&self.group, TOPICS[1].0, "*", 1);
                    to.heartbeat(self.id, &[], &[consumer]).await?;
                    self.next.set(Action::Consume);
                }
                Action::Consume => drop(to.request(list_members(&self.group)).await?),
                Action::Reconnect => return Ok(self.next.replace(Action::Consume)),
                Action::Leave => {
                    let request = Frame::request(code::UNREGISTER)
                        .with("clientID", self.id)
                        .with("consumerGroup", &self.group);
                    return to.call(request).await.map(|_| Action::Leave);
                }
            }
            sleep(REQUEST_INTERVAL).await;
        }
    }
}

pub(super) fn list_members(group: &str) -> Frame {
    Frame::request(code::CONSUMER_LIST).with("consumerGroup", group)
}

pub(super) fn change_topic(change: Change) -> Frame {
    match change.queues {
        0 => Frame::request(code::DELETE_TOPIC).with("topic", change.topic),
        queues => Topic::new(change.topic, queues).request(),
    }
}

pub(super) fn remove_voter(node: Machine) -> Frame {
    Frame::request(request::SET_VOTER)
        .with("node", format!("n{node}"))
        .with("votes", false)
}

/// Sends one request on a new connection, and returns the successful response.
pub(super) async fn call(from: Interface, to: Machine, request: Frame) -> Result<Frame, WireError> {
    connect(&from, address(to)).await?.call(request).await
}

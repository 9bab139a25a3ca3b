//! The metadata that the clients change: the requests for each object, and its value in a store.

use quorumlog_drills::rng::Rng;
use quorumlog_drills::wire::{Frame, Topic};
use quorumlog_protocol::codes::request as code;
use quorumlog_store::Store;
use serde_json::json;

use super::model::{ABSENT, Effect, VALUE_MAX, Value};
use super::transactions;

/// The topic of the sends, offsets and locks. It is never deleted.
pub(super) const TOPIC: &str = "t";
/// The consumer groups that pop, and whose pulls carry offsets.
pub(super) const POPPING: &str = "popping";
pub(super) const PULLING: &str = "pulling";
/// The consumer group of the offsets and locks. It is never deleted.
const GROUP: &str = "g";
/// The name of the topic, the group and the user that come and go.
const NAME: &str = "transient";
const SETTING: &str = "transactionCheckMax";
/// Number of clients that compete for the lock.
const HOLDERS: Value = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Object {
    /// The consumer offset in a queue. Its value is the offset plus 1.
    Offset(i32),
    /// The lock of queue 0. Its value is the id of the holder.
    Lock,
    /// Its value is the number of queues.
    Topic,
    /// Its value is `retryMaxTimes`.
    Group,
    /// Its value is the first character of the password.
    User,
    Setting,
}

/// A request that changes an object.
pub(super) struct Change {
    pub request: Frame,
    pub effect: Effect,
    /// Whether the request keeps its place among the writes of its connection.
    pub is_ordered: bool,
}

/// Returns the requests that create the permanent topics and groups.
pub(super) fn setup() -> impl Iterator<Item = Frame> {
    let topics = [TOPIC, transactions::TOPIC].map(|name| Topic::new(name, 2).request());
    let groups = [GROUP, PULLING, POPPING].map(|name| put_group(name, 16));
    topics.into_iter().chain(groups)
}

pub(super) fn put_group(name: &str, retries_max: Value) -> Frame {
    let body = json!({"groupName": name, "retryMaxTimes": retries_max});
    Frame::request(code::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_body(body.to_string())
}

fn lock_request(code: i32, client: Value) -> Frame {
    let queue = json!({"brokerName": "sim", "queueId": 0, "topic": TOPIC});
    let body = json!({"clientId": client.to_string(), "consumerGroup": GROUP, "mqSet": [queue]});
    Frame::request(code).with_body(body.to_string())
}

fn offset_request(code: i32, queue: i32) -> Frame {
    let request = Frame::request(code).with("topic", TOPIC);
    request.with("queueId", queue)
}

pub(super) fn commit(group: &str, queue: i32, offset: usize) -> Frame {
    offset_request(code::UPDATE_CONSUMER_OFFSET, queue)
        .with("consumerGroup", group)
        .with("commitOffset", offset)
}

/// Returns the request that resets an offset to 0.
pub(super) fn reset(group: &str, queue: i32) -> Frame {
    offset_request(code::INVOKE_BROKER_TO_RESET_OFFSET, queue)
        .with("group", group)
        .with("timestamp", 0)
        .with("isForce", true)
        .with("offset", 0)
}

impl Object {
    pub const ALL: [Object; 7] = [
        Object::Offset(0),
        Object::Offset(1),
        Object::Lock,
        Object::Topic,
        Object::Group,
        Object::User,
        Object::Setting,
    ];

    pub fn random_change(self, rng: &mut Rng) -> Change {
        let value = 1 + rng.below(VALUE_MAX.into()) as Value;
        let (request, effect) = match rng.below(10) {
            0..6 => self.put(value),
            choice => self.remove(value, choice == 9),
        };
        let unordered = [code::INVOKE_BROKER_TO_RESET_OFFSET, code::UNREGISTER_CLIENT];
        Change {
            is_ordered: !unordered.contains(&request.code),
            request,
            effect,
        }
    }

    fn put(self, value: Value) -> (Frame, Effect) {
        let request = match self {
            Object::Offset(queue) => commit(GROUP, queue, usize::from(value - 1)),
            Object::Lock => {
                let client = 1 + value % HOLDERS;
                let request = lock_request(code::LOCK_BATCH_MQ, client);
                return (request, Effect::Claim(client));
            }
            Object::Topic => Topic::new(NAME, value.into()).request(),
            Object::Group => put_group(NAME, value),
            Object::User => {
                let request = Frame::request(code::AUTH_CREATE_USER).with("username", NAME);
                let body = json!({"password": format!("{value}-is-the-value")}).to_string();
                return (request.with_body(body), Effect::Claim(value));
            }
            Object::Setting => {
                Frame::request(code::UPDATE_BROKER_CONFIG).with_body(format!("{SETTING}={value}"))
            }
        };
        (request, Effect::Set(value))
    }

    fn remove(self, value: Value, unregisters: bool) -> (Frame, Effect) {
        let request = match self {
            Object::Offset(queue) => return (reset(GROUP, queue), Effect::Set(1)),
            Object::Lock => {
                let client = 1 + value % HOLDERS;
                let request = if unregisters {
                    let request = Frame::request(code::UNREGISTER_CLIENT);
                    request
                        .with("consumerGroup", GROUP)
                        .with("clientID", client)
                } else {
                    lock_request(code::UNLOCK_BATCH_MQ, client)
                };
                return (request, Effect::Release(client));
            }
            Object::Topic => Frame::request(code::DELETE_TOPIC_IN_BROKER).with("topic", NAME),
            Object::Group => Frame::request(code::DELETE_SUBSCRIPTIONGROUP).with("groupName", NAME),
            Object::User => Frame::request(code::AUTH_DELETE_USER).with("username", NAME),
            Object::Setting => {
                Frame::request(code::UPDATE_BROKER_CONFIG).with_body(format!("{SETTING}="))
            }
        };
        (request, Effect::Set(ABSENT))
    }

    pub fn value_in(self, store: &Store) -> Value {
        let value = match self {
            Object::Offset(queue) => store
                .consumer_offset(GROUP, TOPIC, queue)
                .map(|offset| offset as Value + 1),
            Object::Lock => {
                (1..=HOLDERS).find(|client| !store.locked_by(GROUP, &client.to_string()).is_empty())
            }
            Object::Topic => store.topic(NAME).map(|topic| topic.read_queues as Value),
            Object::Group => store
                .group(NAME)
                .map(|group| group.retry_max_times as Value),
            Object::User => {
                let users = store.users().borrow().clone();
                users.get(NAME).map(|user| user.password.expose()[0] - b'0')
            }
            Object::Setting => {
                store.settings(|settings| settings.config.get(SETTING)?.parse().ok())
            }
        };
        value.unwrap_or(ABSENT)
    }
}

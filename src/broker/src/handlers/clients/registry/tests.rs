//! Tests of group membership: heartbeats, multiple connections, unregistration and expiry.

use proptest::prelude::*;
use quorumlog_limits::{Limits, Resource};

use super::Location::Local;
use super::bounds::{NAME_BYTES_MAX, TOPICS_PER_GROUP_MAX};
use super::*;
use crate::handlers::clients::subscription::EXPRESSION_BYTES_MAX;
use crate::server::remoting::client::Client;

fn channel(id: u64) -> Channel {
    Client::local(id)
}

fn subscription(topic: &str, expression: &str, version: i64) -> Subscription {
    Subscription {
        topic: topic.into(),
        expression: expression.into(),
        expression_type: "TAG".into(),
        version,
    }
}

fn consumer(group: &str, subscriptions: Vec<Subscription>) -> ConsumerData {
    ConsumerData {
        group: group.into(),
        subscriptions,
        ..ConsumerData::default()
    }
}

fn heartbeat(client: &str, consumers: Vec<ConsumerData>) -> Heartbeat {
    Heartbeat {
        client_id: client.into(),
        producer_groups: vec!["pg".into()],
        consumers,
        ..Heartbeat::default()
    }
}

const CALLER: &Caller = &Caller::NODE;

fn registry() -> Registry {
    let limits = Limits::new(&[(Resource::Registrations, 64 << 20)].into());
    Registry::new(limits.registrations)
}

/// Registers a heartbeat of `client` for group `g`, and returns the groups that changed.
fn beat(
    clients: &Registry,
    channel: &Channel,
    client: &str,
    subscriptions: Vec<Subscription>,
) -> Vec<String> {
    let heartbeat = heartbeat(client, vec![consumer("g", subscriptions)]);
    clients.heartbeat(channel, CALLER, &heartbeat).unwrap()
}

fn any(topic: &str) -> Vec<Subscription> {
    vec![subscription(topic, "*", 1)]
}

#[test]
fn only_new_members_and_topics_count_as_changes() {
    let clients = registry();
    let (a, b) = (channel(1), channel(2));
    assert_eq!(beat(&clients, &a, "a", any("t")), ["g"], "first member");
    assert_eq!(beat(&clients, &b, "b", any("t")), ["g"], "second member");
    assert_eq!(clients.members("g"), ["a", "b"]);
    let nothing: [&str; 0] = [];
    assert_eq!(beat(&clients, &b, "b", any("t")), nothing, "the same again");
    let newer = vec![subscription("t", "*", 9)];
    assert_eq!(beat(&clients, &b, "b", newer), nothing, "a newer version");
    let tags = vec![subscription("t", "A", 11)];
    assert_eq!(beat(&clients, &b, "b", tags), nothing, "other tags");
    assert_eq!(clients.subscription("g", "t").unwrap().expression, "A");
    let two = vec![subscription("t", "A", 11), subscription("u", "*", 1)];
    assert_eq!(beat(&clients, &b, "b", two), ["g"], "one more topic");
    let one = vec![subscription("u", "*", 1)];
    assert_eq!(
        beat(&clients, &b, "b", one),
        nothing,
        "the other member still subscribes to the topic"
    );
    assert!(clients.subscription("g", "t").is_some());
    assert_eq!(
        beat(&clients, &a, "a", any("u")),
        ["g"],
        "the topic has lost its last subscriber"
    );
    assert_eq!(clients.subscription("g", "t"), None);
}

#[test]
fn only_a_newer_version_replaces_a_subscription() {
    let clients = registry();
    let a = channel(1);
    beat(&clients, &a, "a", vec![subscription("t", "A", 5)]);
    beat(&clients, &a, "a", vec![subscription("t", "B", 5)]);
    assert_eq!(clients.subscription("g", "t").unwrap().expression, "A");
    beat(&clients, &a, "a", vec![subscription("t", "C", 4)]);
    assert_eq!(clients.subscription("g", "t").unwrap().expression, "A");
    beat(&clients, &a, "a", vec![subscription("t", "D", 6)]);
    assert_eq!(clients.subscription("g", "t").unwrap().expression, "D");
}

#[test]
fn members_with_different_topics_do_not_overwrite_each_other() {
    let clients = registry();
    let (a, b) = (channel(1), channel(2));
    beat(&clients, &a, "a", any("t"));
    assert_eq!(beat(&clients, &b, "b", any("u")), ["g"]);
    for _ in 0..3 {
        assert!(beat(&clients, &a, "a", any("t")).is_empty());
        assert!(beat(&clients, &b, "b", any("u")).is_empty());
    }
    assert_eq!(clients.consumer("g").unwrap().subscriptions.len(), 2);
    assert_eq!(clients.closed(Local(2)), ["g"]);
    assert_eq!(
        clients.subscription("g", "u"),
        None,
        "the member's topic is removed with the member"
    );
}

/// An action of a client on one of its connections.
#[derive(Clone, Debug)]
enum Action {
    Beat(BTreeSet<u8>),
    Unregister,
    Close,
}

fn action() -> impl Strategy<Value = Action> {
    prop_oneof![
        4 => prop::collection::btree_set(0..4u8, 0..4).prop_map(Action::Beat),
        1 => Just(Action::Unregister),
        1 => Just(Action::Close),
    ]
}

proptest! {
    #[test]
    fn a_topic_is_registered_exactly_while_a_member_subscribes_to_it(
        actions in prop::collection::vec((0..3u64, 0..2u64, action()), 1..60)
    ) {
        let clients = registry();
        // The model: the connections and the latest topics of each client.
        let mut members: BTreeMap<u64, (BTreeSet<u64>, BTreeSet<u8>)> = BTreeMap::new();
        for (client, connection, action) in actions {
            let name = format!("c{client}");
            let id = client * 2 + connection;
            let member = members.entry(client).or_default();
            member.0.remove(&connection);
            match action {
                Action::Beat(topics) => {
                    let data = topics.iter().map(|topic| subscription(&topic.to_string(), "*", 1));
                    beat(&clients, &channel(id), &name, data.collect());
                    member.0.insert(connection);
                    member.1 = topics;
                }
                Action::Unregister => {
                    clients.unregister(Local(id), &name, "g", true);
                }
                Action::Close => {
                    clients.closed(Local(id));
                }
            }
            members.retain(|_, (connections, _)| !connections.is_empty());
            let wanted: BTreeSet<u8> = members.values().flat_map(|m| m.1.clone()).collect();
            let known: BTreeSet<u8> = (0..4)
                .filter(|topic| clients.subscription("g", &topic.to_string()).is_some())
                .collect();
            prop_assert_eq!(known, wanted);
        }
    }
}

/// With a scan, a few thousand small heartbeats would keep a node busy for minutes.
#[test]
fn a_heartbeat_does_not_scan_the_topics_of_other_members() {
    let clients = registry();
    let topics = (0..TOPICS_PER_GROUP_MAX).map(|n| subscription(&format!("t{n}"), "*", 1));
    beat(&clients, &channel(0), "wide", topics.collect());
    // This takes milliseconds of CPU time, or minutes if each heartbeat compares all topics with
    // all members.
    let cpu_seconds = || rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime).tv_sec;
    let started = cpu_seconds();
    let in_time = || assert!(cpu_seconds() - started < 10);
    for n in 1..=1_000 {
        beat(&clients, &channel(n), &format!("c{n}"), any("t0"));
        in_time();
    }
    for n in 1..=1_000 {
        clients.closed(Local(n));
        in_time();
    }
    assert_eq!(clients.members("g"), ["wide"]);
}

#[test]
fn a_small_heartbeat_causes_no_long_scan_for_outdated_topics() {
    let clients = registry();
    let topics = (0..SCANNED_TOPICS_MAX).map(|n| subscription(&format!("t{n}"), "*", 1));
    let mut beat = heartbeat("a", vec![consumer("g", topics.collect())]);
    beat.fingerprint = 7;
    clients.heartbeat(&channel(1), CALLER, &beat).unwrap();
    beat.without_subscriptions = true;
    for (entries, needs_subscriptions) in [(1, false), (2, true)] {
        beat.consumers = vec![consumer("g", Vec::new()); entries];
        assert_eq!(clients.needs_subscriptions(&beat), needs_subscriptions);
    }
}

#[test]
fn a_client_with_two_connections_is_one_member_until_the_last_is_gone() {
    let clients = registry();
    let (listener, front) = (channel(1), channel(2));
    assert_eq!(beat(&clients, &listener, "a", any("t")), ["g"]);
    assert!(beat(&clients, &front, "a", any("t")).is_empty());
    assert_eq!(clients.members("g"), ["a"]);
    assert_eq!(clients.connected_consumers("g").len(), 1);
    assert!(clients.closed(Local(1)).is_empty());
    assert_eq!(clients.members("g"), ["a"]);
    assert_eq!(clients.connected_consumers("g")[0].channel.id(), 2);
    assert_eq!(clients.closed(Local(2)), ["g"]);
    assert!(clients.members("g").is_empty());
    assert!(!clients.registered("g", "t").group);
}

#[test]
fn unregistering_affects_only_its_own_connection() {
    let clients = registry();
    let (listener, front) = (channel(1), channel(2));
    beat(&clients, &listener, "a", any("t"));
    beat(&clients, &front, "a", any("t"));
    assert!(!clients.unregister(Local(1), "a", "g", true));
    assert_eq!(clients.members("g"), ["a"]);
    assert!(clients.unregister(Local(2), "a", "g", true));
    assert!(clients.members("g").is_empty());
    assert!(
        !clients.unregister(Local(2), "a", "g", true),
        "already gone"
    );
    assert!(!clients.unregister(Local(2), "never-seen", "no-group", true));
    assert!(
        !clients.unregister(Local(1), "a", "pg", false),
        "producers change no consumer group"
    );
}

#[test]
fn a_member_is_notified_on_its_newest_open_connection() {
    let clients = registry();
    let (listener, front) = (channel(1), channel(2));
    beat(&clients, &listener, "a", any("t"));
    beat(&clients, &front, "a", any("t"));
    front.close();
    let notified: Vec<u64> = clients
        .connected_consumers("g")
        .iter()
        .map(|member| member.channel.id())
        .collect();
    assert_eq!(notified, [1]);
    listener.close();
    assert!(clients.connected_consumers("g").is_empty());
}

#[tokio::test(start_paused = true)]
async fn clients_expire_after_two_minutes_without_a_heartbeat() {
    let clients = registry();
    let (a, b) = (channel(1), channel(2));
    beat(&clients, &a, "a", any("t"));
    tokio::time::advance(Duration::from_secs(60)).await;
    beat(&clients, &b, "b", any("t"));
    tokio::time::advance(Duration::from_secs(59)).await;
    assert!(clients.expire_clients(Instant::now()).is_empty());
    tokio::time::advance(Duration::from_secs(1)).await;
    assert_eq!(clients.expire_clients(Instant::now()), ["g"]);
    assert_eq!(clients.members("g"), ["b"]);
    assert!(
        clients.producer("a", |_| true).is_none(),
        "the producer also expired"
    );
    assert!(clients.producer("b", |_| true).is_some());
    assert!(
        clients.closed(Local(1)).is_empty(),
        "no registration remains"
    );
}

#[test]
fn a_heartbeat_that_exceeds_a_limit_is_rejected() {
    let clients = registry();
    let a = channel(1);
    let refused = |heartbeat: &Heartbeat| clients.heartbeat(&a, CALLER, heartbeat).unwrap_err();
    let mut many = heartbeat("a", Vec::new());
    many.producer_groups = vec!["p".into(); GROUPS_PER_CLIENT_MAX + 1];
    assert_eq!(refused(&many), ClientsError::Groups);
    let long = heartbeat(&"a".repeat(NAME_BYTES_MAX + 1), Vec::new());
    assert_eq!(refused(&long), ClientsError::Name);
    let topics = (0..=TOPICS_PER_GROUP_MAX).map(|n| subscription(&format!("t{n}"), "*", 1));
    let wide = heartbeat("a", vec![consumer("g", topics.collect())]);
    assert_eq!(refused(&wide), ClientsError::Topics);
    let subscribed =
        |subscription_data| heartbeat("a", vec![consumer("g", vec![subscription_data])]);
    let topic = subscribed(subscription(&"t".repeat(NAME_BYTES_MAX + 1), "*", 1));
    assert_eq!(refused(&topic), ClientsError::Name);
    let tags = "a".repeat(EXPRESSION_BYTES_MAX + 1);
    let expression = subscribed(subscription("t", &tags, 1));
    assert_eq!(refused(&expression), ClientsError::Expression);
    assert!(clients.closed(Local(1)).is_empty());
    assert!(clients.members("g").is_empty());
}

#[test]
fn a_full_registry_rejects_new_clients_until_others_leave() {
    let clients = registry();
    let groups: Vec<String> = (0..GROUPS_PER_CLIENT_MAX)
        .map(|n| format!("p{n}"))
        .collect();
    let heartbeat = |client: usize| Heartbeat {
        client_id: format!("c{client}"),
        producer_groups: groups.clone(),
        consumers: Vec::new(),
        ..Heartbeat::default()
    };
    let registers = |client| clients.heartbeat(&channel(client as u64), CALLER, &heartbeat(client));
    let full = (0..100).find(|client| registers(*client).is_err()).unwrap();
    assert!(full > 25, "{full}");
    let late = channel(9_999);
    let refused = clients.heartbeat(&late, CALLER, &heartbeat(full));
    assert!(matches!(refused, Err(ClientsError::Full(_))));
    let again = clients.heartbeat(&channel(0), CALLER, &heartbeat(0));
    assert_eq!(again, Ok(Vec::new()), "a registered client can still renew");
    clients.closed(Local(0));
    clients.closed(Local(1));
    clients.heartbeat(&late, CALLER, &heartbeat(full)).unwrap();
}

#[test]
fn subscriptions_count_against_the_limit_until_the_connection_closes() {
    let clients = registry();
    let tags = "a".repeat(EXPRESSION_BYTES_MAX);
    let heavy = |group: usize| {
        let topics = (0..60).map(|n| subscription(&format!("t{n}"), &tags, 1));
        heartbeat("a", vec![consumer(&format!("g{group}"), topics.collect())])
    };
    let channel = channel(1);
    let mut groups = 0;
    while clients.heartbeat(&channel, CALLER, &heavy(groups)).is_ok() {
        groups += 1;
        assert!(groups < 100, "hundreds of MiB are kept");
    }
    let refused = clients.heartbeat(&channel, CALLER, &heavy(groups));
    assert!(matches!(refused, Err(ClientsError::Full(_))));
    clients.heartbeat(&channel, CALLER, &heavy(0)).unwrap();
    clients.closed(Local(1));
    assert!(clients.state.read().permits.is_empty());
}

#[test]
fn a_subscription_counts_for_as_long_as_the_group_keeps_it() {
    let (clients, channel) = (registry(), channel(1));
    let with = |group: usize, expression: &str, version| {
        let topics = (0..60).map(|n| subscription(&format!("t{n}"), expression, version));
        let heartbeat = heartbeat("a", vec![consumer(&format!("g{group}"), topics.collect())]);
        clients.heartbeat(&channel, CALLER, &heartbeat)
    };
    // The older version does not replace the large expression.
    let large = "a".repeat(EXPRESSION_BYTES_MAX);
    assert!((0..10).any(|group| {
        with(group, &large, 2)
            .and_then(|_| with(group, "*", 1))
            .is_err()
    }));
    clients.closed(Local(1));
    with(0, &large, 2).unwrap();
}

#[test]
fn producers_are_found_by_group_and_by_id_while_they_have_a_connection() {
    let clients = registry();
    for (id, client) in [(1, "a"), (2, "a"), (3, "b")] {
        beat(&clients, &channel(id), client, any("t"));
    }
    assert_eq!(clients.state.read().producers["pg"].len(), 2);
    clients.closed(Local(2));
    assert_eq!(
        clients.producer("a", |_| true).map(|channel| channel.id()),
        Some(1)
    );
    clients.closed(Local(1));
    clients.unregister(Local(3), "b", "pg", false);
    assert!(clients.state.read().producers.is_empty() && clients.producer("a", |_| true).is_none());
    assert!(clients.state.read().producer_groups.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_group_counts_as_broadcasting_only_if_all_members_broadcast() {
    use MessageModel::{Broadcasting, Clustering};
    for (first, expected) in [(Broadcasting, (true, 0)), (Clustering, (false, 0))] {
        let clients = registry();
        let channels = [channel(1), channel(2)];
        for (at, (tag, message_model)) in
            [("A", first), ("B", Broadcasting)].into_iter().enumerate()
        {
            let data = ConsumerData {
                consume_type: ConsumeType::Actively,
                message_model,
                ..consumer("g", vec![subscription("t", tag, 1)])
            };
            let heartbeat = heartbeat(tag, vec![data]);
            clients
                .heartbeat(&channels[at], CALLER, &heartbeat)
                .unwrap();
        }
        let found = (clients.only_broadcasts("g"), clients.conflicts(None).len());
        assert_eq!(found, expected, "{first:?}");
    }
}

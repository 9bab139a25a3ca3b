//! Tests of the registry of remote brokers.

use super::*;

fn broker(id: u64, port: u16) -> Registrant {
    Registrant {
        cluster: "c".into(),
        name: "b".into(),
        id,
        address: format!("h:{port}"),
        ha_address: format!("h:{}", port + 1),
        lists_all_topics: false,
        range: TopicRange::default(),
        lost_majority: false,
        group_address: None,
        is_listed: true,
        membership: None,
    }
}

fn topics(term: i64, names: &[&str]) -> RegisteredTopics {
    let topic = |name: &&str| RegisteredTopic {
        name: name.to_string(),
        read_queues: 4,
        write_queues: 2,
        perm: 6,
        sys_flag: 0,
        is_ordered: false,
    };
    RegisteredTopics {
        term,
        topics: names.iter().map(topic).collect(),
    }
}

/// Formats the members of the only broker as `id=address ...`.
fn members(registry: &Registry) -> String {
    let brokers = registry.brokers();
    let members = brokers.iter().flat_map(|broker| &broker.addresses);
    let members: Vec<_> = members.map(|(id, at)| format!("{id}={at}")).collect();
    members.join(" ")
}

#[test]
fn a_lagging_broker_does_not_restore_a_deleted_topic() {
    let mut registry = Registry::default();
    let front = format!("b{FRONT}n0");
    let (before, after) = (&["A", "B"][..], &["A"][..]);
    for (name, id, port, term, settings, routed) in [
        ("b", 0, 1, 1, before, before),
        (&front, 0, 2, 1, before, before),
        ("b", 0, 11, 2, after, after),
        // The old leader resumes.
        ("b", 0, 1, 1, before, after),
        (&front, 0, 2, 1, before, after),
        // There is no leader.
        ("b", 2, 11, 3, after, after),
        ("b", 1, 1, 3, before, after),
        ("another", 0, 21, 1, before, before),
        ("b", 0, 11, 4, after, before),
    ] {
        let registrant = Registrant {
            name: name.into(),
            lists_all_topics: true,
            ..broker(id, port)
        };
        let taken = registry.register(
            registrant,
            topics(term, settings),
            port.into(),
            Instant::now(),
        );
        assert_eq!(
            registry.topics(None),
            routed,
            "{name} {id} in term {term}: {taken:?}"
        );
    }
    assert_eq!(
        (registry.route("A").len(), registry.route("B").len()),
        (3, 1)
    );
}

#[test]
fn a_leader_without_a_majority_is_broker_0_only_in_routes() {
    let mut registry = Registry::default();
    for (id, port, lost_majority, listed, routed) in [
        (0, 1, false, "0=h:1", "h:1"),
        (1, 1, true, "1=h:1", "h:1"),
        (0, 2, false, "0=h:2 1=h:1", "h:2"),
    ] {
        let registrant = Registrant {
            lost_majority,
            ..broker(id, port)
        };
        let topics = topics(port.into(), &["A", "B"]);
        let registered = registry.register(registrant, topics, port.into(), Instant::now());
        registered.unwrap();
        assert_eq!(members(&registry), listed);
        assert_eq!(registry.route("A")[0].addresses[&MASTER], routed);
    }
}

/// Registers broker 0 of `name` in `cluster`, on the connection with the number `port`.
fn add(registry: &mut Registry, cluster: &str, name: &str, port: u16, lost_majority: bool) {
    let registrant = Registrant {
        cluster: cluster.into(),
        name: name.into(),
        lost_majority,
        ..broker(0, port)
    };
    registry
        .register(
            registrant,
            topics(1, &["A", "B"]),
            port.into(),
            Instant::now(),
        )
        .unwrap();
}

#[test]
fn a_front_that_is_cut_off_from_the_leader_is_served_by_another_node() {
    let mut registry = Registry::default();
    add(&mut registry, "c", "b", 9, false);
    for (cut_off, wanted) in [
        ([false, false], "h:0 h:1"),
        ([true, false], "h:1 h:1"),
        ([true, true], "h:0 h:1"),
    ] {
        for (at, is_cut_off) in cut_off.into_iter().enumerate() {
            add(
                &mut registry,
                "c",
                &format!("b{FRONT}n{at}"),
                at as u16,
                is_cut_off,
            );
        }
        let route = registry.route("A");
        let fronts = Vec::from_iter(route[1..].iter().map(|broker| &*broker.addresses[&MASTER]));
        assert_eq!(fronts.join(" "), wanted);
    }
}

/// `mqadmin updateTopicPerm` copies the queues of the first entry to the topic.
#[test]
fn the_first_entry_of_a_route_has_the_queues_of_the_topic() {
    let mut registry = Registry::default();
    for (name, port) in [("b-front-n0", 1), ("b", 2)] {
        add(&mut registry, "c", name, port, false);
        let route = registry.route("A");
        assert_eq!(route[0].name, name);
        assert_eq!(
            (route[0].read_queue_nums, route[0].write_queue_nums),
            (4, 2)
        );
    }
}

/// A node registers its front with all queues, and an older node also for ordered topics.
#[test]
fn the_leaders_registration_decides_the_queues_of_the_fronts() {
    let mut registry = Registry::default();
    let fronts = ["b-front-n0", "b-front-n1"];
    add(&mut registry, "c", fronts[0], 1, false);
    add(&mut registry, "c", fronts[1], 2, false);
    let leader = Registrant {
        membership: Some(Membership {
            addresses: BTreeSet::new(),
            fronts: fronts.map(String::from).into(),
            leader_front: fronts[0].into(),
        }),
        ..broker(0, 9)
    };
    let mut listed = topics(1, &["A", "B"]);
    listed.topics[1].is_ordered = true;
    registry
        .register(leader, listed, 9, Instant::now())
        .unwrap();
    let queues = |topic: &str| -> Vec<(i32, i32)> {
        let route = registry.route(topic).into_iter();
        route
            .map(|entry| (entry.read_queue_nums, entry.write_queue_nums))
            .collect()
    };
    assert_eq!(queues("A"), [(4, 2), (0, 0), (0, 2)]);
    assert_eq!(queues("B"), [(4, 2)]);
}

#[test]
fn a_group_is_lost_until_it_returns_or_is_unregistered() {
    let mut registry = Registry::default();
    for (at, name) in ["a", "b", "c", "c-front-n0"].into_iter().enumerate() {
        add(&mut registry, "x", name, at as u16, false);
    }
    registry.unregister("a", "h:0");
    (0..4).for_each(|connection| registry.connection_closed(connection));
    assert_eq!(registry.lost(), ["x/b", "x/c"]);
    add(&mut registry, "x", "b", 1, false);
    registry.unregister("c", "");
    assert_eq!(registry.lost(), [""; 0]);
}

#[test]
fn a_route_keeps_its_queues_when_a_node_disconnects() {
    let mut registry = Registry::default();
    let names = [
        "b".to_string(),
        format!("b{FRONT}n0"),
        format!("b{FRONT}n1"),
    ];
    let register = |registry: &mut Registry, at: usize, topics| {
        let registrant = Registrant {
            name: names[at].clone(),
            lists_all_topics: true,
            ..broker(0, at as u16)
        };
        registry
            .register(registrant, topics, at as u64, Instant::now())
            .unwrap();
    };
    let addresses = |registry: &Registry, topic| {
        let all = registry
            .route(topic)
            .into_iter()
            .flat_map(|broker| broker.addresses);
        Vec::from_iter(all.map(|(_, address)| address)).join(" ")
    };
    (0..3).for_each(|at| register(&mut registry, at, topics(1, &["A", "B"])));
    assert_eq!(addresses(&registry, "A"), "h:0 h:1 h:2");
    registry.connection_closed(2);
    let mut later = topics(1, &["A", "B", "new"]);
    later.topics[1].perm = 4;
    register(&mut registry, 0, later);
    register(&mut registry, 1, topics(1, &["A", "new"]));
    let routes = ["A", "B", "new"].map(|topic| addresses(&registry, topic));
    assert_eq!(routes, ["h:0 h:1 h:1", "h:0", "h:0 h:1 h:1"]);
    registry.connection_closed(1);
    assert_eq!(addresses(&registry, "A"), "h:0");
    assert_eq!(registry.brokers.len(), 1);
}

#[test]
fn a_route_omits_a_silent_broker_while_another_one_responds() {
    let (mut registry, start) = (Registry::default(), Instant::now());
    for id in 0..3 {
        let all = topics(1, &["A", "B"]);
        let registered = registry.register(broker(id, id as u16), all, id, start);
        registered.unwrap();
    }
    // Broker 2 never sends heartbeats, like a RocketMQ broker with default settings.
    for (seconds, heartbeats, unregistered, routed) in [
        (0, &[0, 1][..], None, &[0, 1, 2][..]),
        (9, &[1], None, &[0, 1, 2]),
        (10, &[1], None, &[1, 2]),
        (11, &[1], Some("h:2"), &[1]),
        (30, &[], None, &[0, 1]),
        (31, &[0], None, &[0]),
    ] {
        let now = start + Duration::from_secs(seconds);
        heartbeats
            .iter()
            .for_each(|id| registry.heartbeat(*id, now));
        registry.unregister("b", unregistered.unwrap_or_default());
        registry.expire(now);
        let ids = Vec::from_iter(registry.route("A")[0].addresses.keys().copied());
        assert_eq!(ids, routed, "after {seconds} s");
        assert!(members(&registry).starts_with("0=h:0 1=h:1"));
    }
}

#[tokio::test(start_paused = true)]
async fn masters_and_slaves_register_swap_roles_and_expire() {
    let mut registry = Registry::default();
    let now = Instant::now();
    let both = || topics(1, &["A", "B"]);
    let register = |registry: &mut Registry, registrant, topics| {
        let connection = match &registrant {
            Registrant { address, .. } if address == "h:1" => 1,
            _ => 2,
        };
        registry.register(registrant, topics, connection, now)
    };
    let partly = register(&mut registry, broker(0, 1), topics(1, &["A"]));
    assert_eq!(partly, Err(Rejection::Incremental));
    assert_eq!(register(&mut registry, broker(0, 1), both()), Ok(None));
    let master = Some(("h:1".to_string(), "h:2".to_string()));
    assert_eq!(
        register(&mut registry, broker(1, 11), topics(1, &["A", "C"])),
        Ok(master)
    );
    assert_eq!(members(&registry), "0=h:1 1=h:11");
    // Only the master's topics are used, and it may later register a single topic.
    assert_eq!(registry.topics(None), ["A", "B"]);
    register(&mut registry, broker(0, 1), topics(1, &["D"])).unwrap();
    assert_eq!(registry.topics(None), ["A", "B", "D"]);
    let route = registry.route("D");
    assert_eq!((route.len(), route[0].write_queue_nums), (1, 2));
    assert_eq!(registry.route("C"), []);
    for (read_only, perm) in [(true, 4), (false, 6)] {
        assert_eq!(registry.set_read_only("b", read_only), 3);
        register(&mut registry, broker(0, 1), both()).unwrap();
        assert_eq!(registry.route("A")[0].perm, perm);
    }

    // The slave becomes the master in a later term, so the old master's claim is rejected.
    register(&mut registry, broker(0, 11), topics(2, &["A", "B"])).unwrap();
    assert_eq!(members(&registry), "0=h:11");
    let late = register(&mut registry, broker(0, 1), both());
    assert!(late.unwrap_err().to_string().contains("later term"));
    register(&mut registry, broker(7, 1), both()).unwrap();
    assert_eq!(members(&registry), "0=h:11 7=h:1");

    registry.unregister("b", "h:1");
    assert_eq!(members(&registry), "0=h:11");
    registry.delete_topic("A", None);
    assert_eq!(registry.topics(None), ["B", "D"]);
    registry.expire(now + EXPIRES_AFTER / 2);
    assert_eq!(members(&registry), "0=h:11");
    registry.connection_closed(2);
    assert_eq!(
        (members(&registry), registry.topics(None)),
        (String::new(), Vec::new())
    );
    register(&mut registry, broker(0, 1), both()).unwrap();
    registry.expire(now + EXPIRES_AFTER);
    assert_eq!(members(&registry), "");
}

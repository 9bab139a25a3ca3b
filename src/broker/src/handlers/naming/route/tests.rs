//! Tests of route computation. Routes are compared as text, with one line per broker name.

use quorumlog_config::MembershipConfig;
use quorumlog_raft::Role;

use super::*;
use crate::handlers::context::topic_settings::settings;
use crate::handlers::naming::registration::front_topics;

fn config() -> Config {
    let ids = 1..=3u64;
    Config {
        cluster: "DefaultCluster".into(),
        broker_name: "b".into(),
        broker_ip: [10, 0, 0, 1].into(),
        listen_port: 30911,
        front_port: 30912,
        namesrv_port: 9876,
        dir: "store".into(),
        group: MembershipConfig {
            name: "b".into(),
            node: 1,
            names: ids.clone().map(|id| (id, format!("n{}", id - 1))).collect(),
            peers: ids.map(|id| (id, format!("10.0.0.{id}:40911"))).collect(),
        },
        ..Config::parse("brokerIP1=10.0.0.1", "b.conf").unwrap()
    }
}

fn nodes(slave_read: bool) -> BTreeMap<NodeId, NodeInfo> {
    let node = |node: u64| NodeInfo {
        node,
        broker_id: node,
        address: format!("10.0.0.{node}:30911"),
        grpc_address: String::new(),
        front_address: format!("10.0.0.{node}:30912"),
        namesrv_address: format!("10.0.0.{node}:9876"),
        slave_read,
        settings: Vec::new(),
        settings_source: Default::default(),
    };
    (1..=3).map(|id| (id, node(id))).collect()
}

fn view(node: NodeId, leader: Option<NodeId>, last_leader: Option<NodeId>) -> View {
    View {
        witnesses: Vec::new(),
        node,
        role: if leader == Some(node) {
            Role::Leader
        } else {
            Role::Follower
        },
        term: 1,
        leader,
        last_leader,
        led_since: tokio::time::Instant::now(),
        leader_changed: false,
        ready: true,
        replayed: true,
        voters: vec![3, 1, 2],
        members: vec![1, 2, 3],
    }
}

fn topic(name: &str, perm: u32) -> TopicConfig {
    TopicConfig {
        name: name.into(),
        read_queues: 4,
        write_queues: 2,
        perm,
        sys_flag: 0,
        order: false,
        attributes: String::new(),
    }
}

static NO_NODES: BTreeSet<NodeId> = BTreeSet::new();

/// Formats a route as `name r<read queues>w<write queues>p<perm> id=address ...`.
fn text(route: Option<TopicRoute>) -> String {
    let Some(TopicRoute { brokers }) = route else {
        return "no route".into();
    };
    let line = |broker: &RouteBroker| {
        let addresses = broker.addresses.iter();
        let addresses: Vec<String> = addresses.map(|(id, at)| format!("{id}={at}")).collect();
        format!(
            "{} r{}w{}p{} {}",
            broker.name,
            broker.read_queue_nums,
            broker.write_queue_nums,
            broker.perm,
            addresses.join(" ")
        )
    };
    brokers.iter().map(line).collect::<Vec<_>>().join("\n")
}

fn route(config: &Config, view: &View, nodes: &BTreeMap<NodeId, NodeInfo>, name: &str) -> String {
    let routing = RouteInputs {
        config,
        view,
        nodes,
        unreachable: &NO_NODES,
        stopped: &NO_NODES,
        cut_off: &NO_NODES,
        drained: &NO_NODES,
    };
    text(routing.topic(name, Some(&topic(name, 6)), false))
}

/// Returns the group's addresses with `master` as broker 0.
fn addresses(master: NodeId) -> String {
    let mut listed = vec![format!("0=10.0.0.{master}:30911")];
    let followers = (1..=3).filter(|node: &NodeId| *node != master);
    listed.extend(followers.map(|node| format!("{node}=10.0.0.{node}:30911")));
    listed.join(" ")
}

/// Returns the route with `master` as broker 0, whose node has the front without queues.
fn route_with_fronts(master: NodeId) -> String {
    let front = |name: NodeId| {
        let (queues, node) = match name {
            1 => (0, master),
            _ if name == master => (2, 1),
            _ => (2, name),
        };
        format!("b-front-n{} r0w{queues}p2 0=10.0.0.{node}:30912", name - 1)
    };
    let fronts = [1, 2, 3].map(front).join("\n");
    format!("b r4w2p6 {}\n{fronts}", addresses(master))
}

/// Returns the inputs for a group in which all nodes are reachable.
fn inputs<'a>(
    config: &'a Config,
    view: &'a View,
    nodes: &'a BTreeMap<NodeId, NodeInfo>,
) -> RouteInputs<'a> {
    RouteInputs {
        config,
        view,
        nodes,
        unreachable: &NO_NODES,
        stopped: &NO_NODES,
        cut_off: &NO_NODES,
        drained: &NO_NODES,
    }
}

/// Each send to a powered-off machine would use up its whole timeout.
#[test]
fn the_front_of_an_unreachable_node_gets_another_nodes_address() {
    let (config, nodes) = (config(), nodes(false));
    let fronts = |unreachable: &[NodeId], stopped: &[NodeId]| {
        let routing = RouteInputs {
            config: &config,
            view: &view(1, Some(1), Some(1)),
            nodes: &nodes,
            unreachable: &unreachable.iter().copied().collect(),
            stopped: &stopped.iter().copied().collect(),
            cut_off: &NO_NODES,
            drained: &NO_NODES,
        };
        let topic = topic("t", 6);
        let fronts = routing.fronts(&topic);
        let at = |front: RouteBroker| format!("{} {}", front.name, front.addresses[&LEADER_ID]);
        fronts.map(at).collect::<Vec<_>>()
    };
    let own = [
        "b-front-n0 10.0.0.1:30912",
        "b-front-n1 10.0.0.2:30912",
        "b-front-n2 10.0.0.3:30912",
    ];
    assert_eq!(fronts(&[], &[]), own);
    let second = [own[0], "b-front-n1 10.0.0.3:30912", own[2]];
    assert_eq!(fronts(&[2], &[]), second);
    // The leader is not the substitute, because its failure would then affect two fronts.
    let third = [own[0], own[1], "b-front-n2 10.0.0.2:30912"];
    assert_eq!(fronts(&[3], &[]), third);
    // A node that reaches no majority may itself be partitioned.
    // Routes then list node 2 as broker 0, so the front with its name points at this node.
    let exchanged = [
        "b-front-n0 10.0.0.2:30912",
        "b-front-n1 10.0.0.1:30912",
        own[2],
    ];
    assert_eq!(fronts(&[2, 3], &[]), exchanged);
    // If the other nodes are known to be stopped, clients are sent here and get an error reply.
    let first =
        ["b-front-n0", "b-front-n1", "b-front-n2"].map(|name| format!("{name} 10.0.0.1:30912"));
    assert_eq!(fronts(&[2, 3], &[2, 3]), first);
    assert_eq!(fronts(&[2, 3], &[2]), [&first[0], &first[1], own[2]]);
}

#[test]
fn with_a_group_address_the_route_never_changes() {
    let config = Config {
        group_address: Some("lb:1".into()),
        ..config()
    };
    let nodes = nodes(true);
    for view in [
        view(1, Some(1), Some(1)),
        view(2, None, None),
        view(2, Some(3), Some(3)),
    ] {
        assert_eq!(route(&config, &view, &nodes, "t"), "b r4w2p6 0=lb:1");
        let table = inputs(&config, &view, &nodes).cluster_entries();
        assert_eq!((table.len(), table[0].addresses.len()), (1, 3));
    }
}

#[test]
fn a_failover_changes_no_name_and_the_leader_has_queues_under_one_name() {
    let config = config();
    let nodes = nodes(false);
    let at = route_with_fronts;
    for node in 1..=3 {
        let steps = [
            ("before", view(node, Some(1), Some(1)), at(1)),
            ("during", view(node, None, Some(1)), at(1)),
            ("after", view(node, Some(3), Some(3)), at(3)),
        ];
        for (when, view, wanted) in steps {
            assert_eq!(
                route(&config, &view, &nodes, "t"),
                wanted,
                "{when} on node {node}"
            );
        }
    }
}

/// Consumers that read from that follower would stall until it returns.
#[test]
fn an_unreachable_follower_is_not_listed() {
    let routing = RouteInputs {
        config: &config(),
        view: &view(1, Some(1), Some(1)),
        nodes: &nodes(true),
        unreachable: &BTreeSet::from([3]),
        stopped: &NO_NODES,
        cut_off: &NO_NODES,
        drained: &NO_NODES,
    };
    let named = routing.group().unwrap().addresses.into_keys();
    assert_eq!(named.collect::<Vec<_>>(), [0, 2]);
}

#[test]
fn broker_0_depends_on_which_nodes_may_be_the_leader() {
    let config = config();
    let at = |node: u64| format!("0=10.0.0.{node}:30911");
    // Columns: the leader known to node 1, the unreachable nodes, the stopped nodes, and the first
    // address in the route with and without slaveReadEnable.
    let own = "1=10.0.0.1:30911".to_string();
    let table = [
        (1, vec![2], vec![], at(1), at(1)),
        (1, vec![2, 3], vec![], own, at(2)),
        (1, vec![2, 3], vec![3], at(1), at(1)),
        (1, vec![2, 3], vec![2, 3], at(1), at(1)),
        (2, vec![2, 3], vec![], at(2), at(2)),
        (2, vec![2, 3], vec![2, 3], at(1), at(1)),
    ];
    for (leader, unreachable, stopped, reads, plain) in table {
        for (slave_read, wanted) in [(true, reads), (false, plain)] {
            let routing = RouteInputs {
                config: &config,
                view: &view(1, Some(leader), Some(leader)),
                nodes: &nodes(slave_read),
                unreachable: &unreachable.iter().copied().collect(),
                stopped: &stopped.iter().copied().collect(),
                cut_off: &NO_NODES,
                drained: &NO_NODES,
            };
            let named = text(routing.group().map(|group| TopicRoute {
                brokers: vec![group],
            }));
            let named = named.split(' ').nth(2);
            assert_eq!(
                named,
                Some(&*wanted),
                "{leader} {unreachable:?} {stopped:?} {slave_read}"
            );
        }
    }
}

#[test]
fn a_leader_whose_followers_are_silent_offers_the_queues_of_its_front() {
    let config = config();
    let view = view(1, None, Some(1));
    let nodes = nodes(false);
    let routing = RouteInputs {
        unreachable: &BTreeSet::from([2, 3]),
        ..inputs(&config, &view, &nodes)
    };
    let route = routing.topic("t", Some(&topic("t", 6)), false);
    assert_eq!(text(route), route_with_fronts(2));
}

#[test]
fn before_any_leader_is_known_a_node_lists_itself() {
    let config = config();
    let got = route(&config, &view(2, None, None), &nodes(false), "t");
    assert_eq!(got, route_with_fronts(2));
}

#[test]
fn configured_peers_are_used_until_raft_knows_the_voters() {
    let config = config();
    let mut early = view(2, None, None);
    early.voters.clear();
    let got = route(&config, &early, &nodes(false), "t");
    assert_eq!(got, route_with_fronts(2));
}

#[test]
fn an_ordered_topic_has_no_fronts_and_lists_the_followers() {
    let config = config();
    let view = view(1, Some(2), Some(2));
    let nodes = nodes(false);
    let plain = format!("b r4w2p6 {}", addresses(2));
    for (order, attributes, expected) in [
        (true, "", plain.clone()),
        (false, "+message.type=FIFO", plain),
        (false, "+message.type=MIXED", route_with_fronts(2)),
    ] {
        let declared = TopicConfig {
            order,
            attributes: attributes.into(),
            ..topic("t", 6)
        };
        let route = inputs(&config, &view, &nodes).topic("t", Some(&declared), false);
        assert_eq!(text(route), expected);
    }
}

#[test]
fn a_node_withdraws_its_front_from_rocketmq_and_keeps_the_numbers_of_queues() {
    let config = config();
    let nodes = nodes(false);
    let ordered = |name: &str| TopicConfig {
        order: true,
        ..topic(name, 6)
    };
    let topics = [ordered("always"), ordered("lately"), topic("t", 6)];
    let kept = ["deleted", "lately", "t"].map(|name| settings(&topic(name, 6)));
    // Columns: the leader according to node 1, the nodes that are unreachable and cut off, and the
    // permission of the ordinary topic.
    for (leader, unreachable, cut_off, perm) in [
        (2, vec![], vec![], 2),
        (2, vec![], vec![1], 0),
        (1, vec![], vec![], 0),
        (1, vec![2, 3], vec![], 2),
    ] {
        let view = view(1, Some(leader), Some(leader));
        let routing = RouteInputs {
            unreachable: &unreachable.into_iter().collect(),
            cut_off: &cut_off.into_iter().collect(),
            ..inputs(&config, &view, &nodes)
        };
        let registered = front_topics(&routing, topics.to_vec(), &kept, routing.has_idle_front());
        let expected = [
            TopicConfig::plain("b-front-n0", 1, PERM_WRITE),
            TopicConfig {
                perm: 0,
                ..ordered("lately")
            },
            topic("t", perm),
        ];
        assert_eq!(registered, expected);
    }
}

#[test]
fn a_leader_without_an_address_is_not_listed() {
    let config = config();
    let mut known = nodes(false);
    known.remove(&3);
    let got = route(&config, &view(1, Some(3), Some(1)), &known, "t");
    assert!(
        got.starts_with("b r4w2p6 0=10.0.0.1:30911 2=10.0.0.2:30911\n"),
        "{got}"
    );
    let no_nodes = BTreeMap::new();
    assert_eq!(
        route(&config, &view(1, Some(1), None), &no_nodes, "t"),
        "no route"
    );
}

#[test]
fn only_topics_of_ordinary_producers_have_fronts() {
    let config = config();
    let (view, nodes) = (view(1, Some(1), Some(1)), nodes(false));
    let routing = inputs(&config, &view, &nodes);
    let lines = |name: &str, perm| {
        let route = routing.topic(name, Some(&topic(name, perm)), false);
        text(route).lines().count()
    };
    assert_eq!(lines("t", 6), 4);
    assert_eq!(lines("t", 2), 4);
    assert_eq!(lines("t", 4), 1, "not writable");
    assert_eq!(lines("TBW102", 7), 4, "the template for new topics");
    for name in [
        "%RETRY%g",
        "%DLQ%g",
        "SCHEDULE_TOPIC_XXXX",
        "rmq_sys_anything",
        "DefaultCluster",
        "b",
    ] {
        assert_eq!(lines(name, 6), 1, "{name}");
    }
}

#[test]
fn a_topic_named_after_a_front_routes_to_that_front() {
    let config = config();
    let (view, nodes) = (view(1, Some(1), Some(1)), nodes(false));
    let route = |name| text(inputs(&config, &view, &nodes).topic(name, None, false));
    assert_eq!(route("b-front-n0"), "b-front-n0 r1w1p2 0=10.0.0.1:30912");
    assert_eq!(route("b-front-n1"), "b-front-n1 r1w1p2 0=10.0.0.2:30912");
    assert_eq!(route("b-front-n3"), "no route");
}

/// Operators remove the write queues to drain a topic.
#[test]
fn a_topic_without_write_queues_has_no_fronts() {
    let config = config();
    let (view, nodes) = (view(1, Some(1), Some(1)), nodes(false));
    let routing = inputs(&config, &view, &nodes);
    let dry = TopicConfig {
        write_queues: 0,
        ..topic("t", 6)
    };
    let route = text(routing.topic("t", Some(&dry), false));
    assert_eq!(route, format!("b r4w0p6 {}", addresses(1)));
}

#[test]
fn fronts_can_be_turned_off_and_a_single_broker_has_none() {
    let mut off = config();
    off.write_fronts = false;
    let view = view(1, Some(1), Some(1));
    let group = "b r4w2p6 0=10.0.0.1:30911";
    let all = format!("{group} 2=10.0.0.2:30911 3=10.0.0.3:30911");
    assert_eq!(route(&off, &view, &nodes(false), "t"), all);
    let single = View {
        voters: vec![1],
        members: vec![1],
        ..view
    };
    assert_eq!(route(&config(), &single, &nodes(false), "t"), group);
}

#[test]
fn topics_that_will_be_created_automatically_have_a_route() {
    let (view, nodes) = (view(1, Some(1), Some(1)), nodes(false));
    let unknown = |config: &Config, name: &str, group_known| {
        let routing = RouteInputs {
            config,
            view: &view,
            nodes: &nodes,
            unreachable: &NO_NODES,
            stopped: &NO_NODES,
            cut_off: &NO_NODES,
            drained: &NO_NODES,
        };
        text(routing.topic(name, None, group_known))
    };
    let on = config();
    let mut off = config();
    off.auto_create_group = false;
    off.auto_create_topic = false;
    let one_queue = format!("b r1w1p6 {}", addresses(1));
    assert_eq!(unknown(&on, "%RETRY%new", false), one_queue);
    assert_eq!(unknown(&off, "%RETRY%new", false), "no route");
    assert_eq!(
        unknown(&off, "%RETRY%new", true),
        one_queue,
        "its group exists"
    );
    assert_eq!(unknown(&on, "%RETRY%bad group!", false), "no route");
    assert_eq!(unknown(&on, "%RETRY%", false), "no route");
    assert_eq!(unknown(&on, "%DLQ%new", false), "no route");
    let template = unknown(&on, "TBW102", false);
    let first = template.lines().next();
    assert_eq!(first.unwrap(), format!("b r8w8p7 {}", addresses(1)));
    assert_eq!(unknown(&off, "TBW102", false), "no route");
    assert_eq!(unknown(&on, "absent", false), "no route");
    assert_eq!(
        route(&off, &view, &nodes, "TBW102"),
        "no route",
        "turned off later"
    );
}

#[test]
fn a_route_is_encoded_as_clients_expect() {
    let config = config();
    let (view, nodes) = (view(1, Some(2), Some(2)), nodes(false));
    let routing = inputs(&config, &view, &nodes);
    let TopicRoute { brokers } = routing.topic("t", Some(&topic("t", 4)), false).unwrap();
    let body = quorumlog_protocol::body::topic_route(&brokers);
    assert_eq!(
        String::from_utf8(body).unwrap(),
        "{\"brokerDatas\":[{\"brokerAddrs\":{\"0\":\"10.0.0.2:30911\",\
         \"1\":\"10.0.0.1:30911\",\"3\":\"10.0.0.3:30911\"},\"brokerName\":\"b\",\
         \"cluster\":\"DefaultCluster\",\"enableActingMaster\":false}],\"filterServerTable\":{},\
         \"queueDatas\":[{\"brokerName\":\"b\",\"perm\":4,\"readQueueNums\":4,\"topicSysFlag\":0,\
         \"writeQueueNums\":2}]}"
    );
    let cluster = quorumlog_protocol::body::cluster_info(&[routing.cluster_entry()]);
    assert!(!String::from_utf8(cluster).unwrap().contains("front"));
}

#[test]
fn the_cluster_table_lists_only_a_leader_with_a_majority_as_broker_0() {
    let (config, nodes) = (config(), nodes(false));
    // Columns: the leader according to node 1, the unreachable nodes, the stopped nodes among them,
    // and the expected broker ids with the last digit of their addresses.
    let table: [(_, &[NodeId], &[NodeId], _); 7] = [
        (Some(2), &[], &[], "0=2 1=1 3=3"),
        (Some(1), &[3], &[3], "0=1 2=2"),
        (None, &[], &[], "1=1 2=2 3=3"),
        (Some(2), &[2], &[2], "1=1 3=3"),
        (Some(2), &[2, 3], &[2, 3], "1=1"),
        (Some(1), &[2, 3], &[2, 3], "1=1"),
        (Some(1), &[2, 3], &[], "1=1 2=2 3=3"),
    ];
    for (leader, unreachable, stopped, expected) in table {
        let routing = RouteInputs {
            config: &config,
            view: &view(1, leader, leader.or(Some(2))),
            nodes: &nodes,
            unreachable: &unreachable.iter().copied().collect(),
            stopped: &stopped.iter().copied().collect(),
            cut_off: &NO_NODES,
            drained: &NO_NODES,
        };
        let listed = routing.cluster_entry().addresses.into_iter();
        let listed = listed.map(|(id, address)| format!("{id}={}", &address[7..8]));
        let listed = Vec::from_iter(listed).join(" ");
        assert_eq!(listed, expected, "{leader:?} without {unreachable:?}");
    }
}

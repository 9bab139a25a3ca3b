//! Administration: the CLI's admin commands, settings that survive a failover, and the addresses of
//! a node.

mod leadership;
mod refusals;
mod reset;

use std::net::{Ipv6Addr, SocketAddr, TcpListener, TcpStream};

use quorumlog_protocol::codes::request;

use crate::common::prelude::*;

const WITHIN: Duration = Duration::from_secs(20);

fn output(cluster: &Cluster, words: &str) -> Finished {
    let servers = cluster.name_servers();
    cli(words).env("NAMESRV_ADDR", servers).finish()
}

/// Runs a CLI command. Returns its standard output, or its standard error if it fails.
fn run(cluster: &Cluster, words: &str) -> Result<String, String> {
    let output = output(cluster, words);
    let stdout = output.succeeded().then_some(output.stdout);
    stdout.ok_or(output.stderr)
}

/// Runs a CLI command with `--json`, and returns the value at `pointer` in each output line.
fn each(cluster: &Cluster, words: &str, pointer: &str) -> Value {
    let text = run(cluster, &format!("{words} --json")).unwrap();
    text.lines()
        .map(|line| line.parse::<Value>().unwrap().pointer(pointer).cloned())
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes seconds"]
async fn the_cli_purges_a_topic_and_unsubscribes_a_group_after_the_finalization() {
    let cluster = Cluster::start_with(Setup::single()).await;
    for words in [
        "topic create orders --queues 2",
        "send orders a b c -q 0",
        "read orders -g billing --count 1",
    ] {
        run(&cluster, words).unwrap();
    }
    for (words, advice) in [
        ("topic purge orders", "of 3 messages. Add --yes"),
        ("topic purge orders -y", "upgrade finalize"),
        ("group unsubscribe billing -t orders", "2 unread messages"),
        ("group unsubscribe billing -t order -y", "no offsets in"),
    ] {
        let error = run(&cluster, words).unwrap_err();
        assert!(error.contains(advice), "{words}: {error}");
    }
    run(&cluster, "upgrade finalize --yes").unwrap();
    for (words, pointer, wanted) in [
        ("topic purge orders -y", "/messages", json!([3])),
        ("send orders d -q 0", "/offset", json!([3])),
        ("read orders", "/body", json!(["d"])),
        ("group lag billing", "/lag", json!([1])),
        (
            "group unsubscribe billing -t orders -y",
            "/unread",
            json!([1]),
        ),
        ("topic show orders", "/groups", json!([[]])),
    ] {
        assert_eq!(each(&cluster, words, pointer), wanted, "{words}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cli_creates_a_topic_sends_reads_and_resets_a_group() {
    let mut cluster = Cluster::start_with(Setup::default().with_slow_elections()).await;
    for (words, pointer, wanted) in [
        ("topic list", "", json!([[]])),
        ("topic create orders --queues 2", "/queues", json!([2])),
        ("send orders a b -q 1", "/offset", json!([0, 1])),
        ("send orders c -q 0 --key k", "/queue", json!([0])),
        ("topic list", "/0/messages", json!([3])),
        ("read orders", "/body", json!(["a", "b", "c"])),
        ("read orders -q 0 --since 1h", "/key", json!(["k"])),
        ("read orders --since latest", "/body", json!([])),
        ("read orders -g billing --count 1", "/body", json!(["a"])),
        ("group lag billing", "/lag", json!([2])),
        ("read orders -g billing", "/body", json!(["b", "c"])),
        ("group reset billing --to earliest -y", "/lag", json!([3])),
        (
            "read orders -g billing --count 2 -f",
            "/body",
            json!(["a", "b"]),
        ),
        ("group list", "/0/lag", json!([1])),
        (
            "group update billing keep.unread=orders",
            "/group",
            json!(["billing"]),
        ),
        ("group list", "/0/keep_unread", json!([["orders"]])),
        (
            "group update billing keep.unread=-",
            "/group",
            json!(["billing"]),
        ),
        ("group list", "/0/keep_unread", json!([[]])),
        (
            "group reset billing -t orders --to-offsets 1,0 -y",
            "/offsets_before",
            json!([[0, 2]]),
        ),
        ("group lag billing", "/lag", json!([2])),
        ("group reset billing --to latest -y", "/lag", json!([0])),
        ("send orders \u{1b}[2J -q 0", "/offset", json!([1])),
        ("topic show orders", "/groups/0/lag", json!([1])),
    ] {
        assert_eq!(each(&cluster, words, pointer), wanted, "{words}");
    }
    assert!(
        run(&cluster, "read orders")
            .unwrap()
            .ends_with("\\u{1b}[2J\n")
    );
    let follower = cluster.connect_follower().await;
    follower
        .heartbeat("c1", &[], &[Consumer::new("busy", "orders", "*", 1)])
        .await
        .unwrap();
    for (words, advice) in [
        ("send order a", "quorumlog topic create order"),
        ("topic create orders", "already exists"),
        ("topic delete orders", "with 4 messages. Add --yes"),
        ("group lag biling", "group biling does not exist"),
        (
            "group reset billing -t orders --to-offsets 0,9",
            "takes 2 offsets",
        ),
        (
            "group reset billing --to 2999-01-01T08:00:00+08:00 -y",
            "2999-01-01T00:00:00Z is in the future",
        ),
        ("read orders --since 2999-01-01T00:00:00Z", "in the future"),
        ("group delete busy -y", "has running consumers"),
        ("read orders -q 2", "has 2 queues"),
        ("read orders -g busy", "has running consumers"),
    ] {
        let error = run(&cluster, words).unwrap_err();
        assert!(error.contains(advice), "{words}: {error}");
    }
    assert_eq!(each(&cluster, "clients", "/0/client"), json!(["c1"]));
    for words in ["tuned retryMaxTimes=3", "popping", "producing"] {
        run(&cluster, &format!("group create {words}")).unwrap();
    }
    run(&cluster, "group set-mode popping pop -t orders").unwrap();
    let half = Message::new("orders", 0, "half", "x").half("producing");
    call_ok(&follower, SendOptions::default().request(&half)).await;
    follower
        .pull(&Pull::new("gone", "orders", 0, 0))
        .await
        .unwrap();
    for (option, groups) in [
        ("--dry-run", json!([["gone"]])),
        ("-y", json!([["gone"]])),
        ("-y", json!([[]])),
    ] {
        assert_eq!(
            each(&cluster, &format!("group prune {option}"), "/groups"),
            groups
        );
    }
    // The commands still work when the first name server in the list is down.
    cluster.kill(&[0]);
    cluster.wait_serving().await;
    assert_eq!(
        each(&cluster, "topic delete orders --yes", "/messages"),
        json!([4])
    );
    assert_eq!(each(&cluster, "topic list", ""), json!([[]]));
}

#[apply(simulated)]
async fn settings_survive_a_failover() {
    let mut cluster = Setup::default().start("t", 1).await;
    let (leader, followers) = (cluster.leader().await, cluster.followers().await);
    let node = cluster.connect(followers[0]).await;
    let key = |code| Frame::request(code).with("namespace", "n").with("key", "k");
    let change =
        Frame::request(request::UPDATE_BROKER_CONFIG).with_body("autoCreateTopicEnable=false");
    call_ok(&node, change).await;
    node.call(key(100).with("value", "v")).await.unwrap();
    call_ok(
        &node,
        Frame::request(request::WIPE_WRITE_PERM_OF_BROKER).with("brokerName", BROKER),
    )
    .await;
    for at in &followers {
        cluster
            .wait_route_where(*at, "t", |route| {
                route.queue_datas.iter().all(|data| data.perm & 2 == 0)
            })
            .await;
    }
    cluster.kill(&[leader]);
    cluster.wait_serving().await;
    assert_eq!(node.call(key(101)).await.unwrap().ext["value"], "v");
    let sent = node
        .send_reply(&Message::new("new", 0, "k", "b"), &SendOptions::default())
        .await;
    assert_eq!(sent.unwrap().code, 17);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn the_cli_reports_lag_and_lists_all_nodes_without_a_majority() {
    let mut cluster = Cluster::start().await;
    for words in ["topic create t", "send t a b c", "read t -g g --count 1"] {
        run(&cluster, words).unwrap();
    }
    let (leader, followers) = (cluster.leader().await, cluster.followers().await);
    // The survivor takes part in an election, so it has every committed entry.
    cluster.kill(&[leader]);
    cluster.wait_serving().await;
    cluster.kill(&[followers[1]]);
    let node = cluster.connect(followers[0]).await;
    until("the survivor reports that it may be stale", async || {
        let request = Frame::request(request::GET_CONSUME_STATS).with("consumerGroup", "g");
        let reply = node.call(request).await;
        reply.is_ok_and(|reply| reply.remark_text().contains("may be stale"))
    })
    .await;
    assert_eq!(each(&cluster, "group lag g", "/lag"), json!([2]));
    assert_eq!(each(&cluster, "topic list", "/0/messages"), json!([3]));
    assert_eq!(each(&cluster, "read t", "/body"), json!(["a", "b", "c"]));
    let nodes = [0, 1, 2].map(|at| cluster.address(at).to_string());
    let status = output(&cluster, &format!("status --broker {}", nodes.join(","))).stdout;
    for (at, address) in nodes.iter().enumerate() {
        let row = format!("\nn{at}    {address}");
        assert!(status.contains(&row), "{status}");
    }
}

/// `mqadmin statsAll` and `consumerProgress` request this list first, and print 0 for each lag
/// query that fails afterwards.
#[apply(simulated)]
async fn a_node_that_cannot_report_lag_rejects_the_topic_list() {
    let mut cluster = Cluster::start().await;
    let (leader, followers) = (cluster.leader().await, cluster.followers().await);
    cluster.create_topic("t", 1).await;
    // A name server rejects a request by closing the connection.
    let lists = async |cluster: &Cluster| {
        let server = cluster.connect_name_server(leader).await;
        server
            .call(Frame::request(request::GET_ALL_TOPIC_LIST_FROM_NAMESERVER))
            .await
            .is_ok()
    };
    assert!(lists(&cluster).await);
    followers.iter().for_each(|at| cluster.pause(*at));
    until("the list is rejected", async || !lists(&cluster).await).await;
    cluster.kill(&followers);
    until("the list is served", async || lists(&cluster).await).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn a_node_is_reached_by_its_name_on_the_vip_channel_and_over_ipv6() {
    let setup = Setup::single()
        .with("brokerIP1", "localhost")
        .with("bindAddress", "0.0.0.0")
        .with("autoCreateTopicEnable", "false");
    let cluster = Cluster::start_with(setup).await;
    let (route, own) = (
        cluster.wait_route(0, "BenchmarkTest").await,
        cluster.address(0),
    );
    assert_eq!(route.queues(BROKER).unwrap().write_queue_nums, 1024);
    assert_eq!(
        route.broker(BROKER).unwrap().broker_addrs[&0],
        format!("localhost:{}", own.port())
    );
    let mut ips = vec![own.ip()];
    if TcpListener::bind("[::1]:0").is_ok() {
        ips.push(Ipv6Addr::LOCALHOST.into());
    }
    for ip in ips {
        TcpStream::connect((ip, cluster.name_server(0).port())).unwrap();
        // The write front's two ports serve no pulls.
        let vip_channel = SocketAddr::new(ip, own.port() - 2);
        let reader = Connection::open(vip_channel, WITHIN).await.unwrap();
        for port in own.port() - 2..=own.port() + 1 {
            let node = Connection::open(SocketAddr::new(ip, port), WITHIN)
                .await
                .unwrap();
            let message =
                Message::new("BenchmarkTest", 0, "", "body").with_property("a", "b\u{1}c");
            let sent = send_once(&node, &message).await;
            let stored = sent.stored().unwrap();
            let pull = Pull::new("g", "BenchmarkTest", stored.queue, stored.offset);
            let pulled = reader.pull(&pull).await.unwrap();
            assert_eq!(pulled.records[0].property("a"), Some("b\u{1}c"));
            assert_eq!(pulled.records[0].store_host, own);
            assert!(
                run(&cluster, &format!("query {}", stored.id))
                    .unwrap()
                    .starts_with("stored")
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cli_serves_a_priority_topic() {
    let cluster = Setup::single().start("plain", 1).await;
    let create = async || run(&cluster, "topic create jobs --message-type priority");
    until_ok("the node has reported its version", create).await;
    assert_eq!(
        each(&cluster, "send jobs a b --priority 9", "/queue"),
        json!([3, 3])
    );
    for words in ["create g priority.factor=50", "update g retryMaxTimes=1"] {
        run(&cluster, &format!("group {words}")).unwrap();
        let factor = each(&cluster, "group show g", "/0/settings/priority.factor");
        assert_eq!(factor, json!(["50"]));
    }
    for (words, cause) in [
        ("send plain a --priority 1", "not a priority topic"),
        ("group update g priority.factor=101", "from 0 to 100"),
    ] {
        let error = run(&cluster, words).unwrap_err();
        assert!(error.contains(cause), "{words}: {error}");
    }
    for (change, effect) in [
        ("--queues 10", "keep their old levels"),
        ("--message-type normal", "with a priority are refused"),
    ] {
        let printed = run(&cluster, &format!("topic update jobs {change} --yes")).unwrap();
        assert!(printed.contains(effect), "{change}: {printed}");
    }
}

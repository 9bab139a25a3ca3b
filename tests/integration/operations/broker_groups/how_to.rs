//! Follows `docs/guides/broker-groups.md` with the page's own commands and keys, and with
//! authentication.

use quorumlog_drills::cluster::Deployment;
use serde_json::json;

use super::{Shell, UNKNOWN, deployment};

const PAGE: &str = include_str!("../../../../docs/guides/broker-groups.md");
const PASSWORD: &str = "password-of-root";

/// Returns the arguments of the page's first command line that contains `part`.
fn command(part: &str) -> &'static str {
    let lines = PAGE.lines().map(str::trim);
    let mut commands = lines.filter_map(|line| line.strip_prefix("quorumlog "));
    let found = commands.find(|command| command.contains(part));
    found.unwrap_or_else(|| panic!("the page has no command with `{part}`"))
}

/// Returns the page's configuration keys.
fn keys() -> String {
    let (_, rest) = PAGE.split_once("```properties").unwrap();
    let lines = rest.split_once("```").unwrap().0.trim().lines();
    Vec::from_iter(lines.map(str::trim)).join("\n")
}

/// Configures three groups of one node. The first two are the name servers, which it returns.
fn configure(brokers: &mut Deployment, secret: &str) -> String {
    (0..3).for_each(|at| assert_eq!(brokers.add("").unwrap(), at));
    let port = |at: usize| brokers[at].address.port() + 5;
    let servers = [0, 1].map(|at| format!("{}:{}", brokers[at].address.ip(), port(at)));
    let (servers, root) = (
        servers.join(";"),
        json!({"username": "root", "password": PASSWORD}),
    );
    for (at, name) in ["broker-a", "broker-b", "broker-c"].into_iter().enumerate() {
        let own_port = if at < 2 {
            port(at).to_string()
        } else {
            String::new()
        };
        let keys = keys()
            .replace("broker-a", name)
            .replace("/etc/quorumlog/cluster.secret", secret)
            .replace("a1:9876;a2:9876;a3:9876;b1:9876;b2:9876;b3:9876", &servers)
            .replace("= 9876", &format!("= {own_port}"));
        let security = format!("authenticationEnabled=true\ninitAuthenticationUser={root}");
        brokers[at]
            .configure(&format!("{keys}\n{security}"))
            .unwrap();
    }
    servers
}

#[tokio::test]
#[ignore]
async fn a_cluster_is_set_up_and_a_group_is_added_drained_and_removed() {
    let (dir, mut brokers) = deployment();
    let secret = dir.path().join("cluster.secret").display().to_string();
    let mut shell = Shell::of(configure(&mut brokers, &secret));
    shell.run(&format!("secret {secret}"), 0, &[]).await;
    shell.0.push(("QUORUMLOG_ACCESS_KEY", "root".into()));
    shell.0.push(("QUORUMLOG_SECRET_KEY", PASSWORD.into()));

    // Set up a cluster.
    (0..2).for_each(|at| brokers.start(at).unwrap());
    shell
        .until(command("status"), 0, &["healthy: 2 of 2 broker groups"])
        .await;
    shell
        .run(command("topic create"), 0, &["on broker-a, broker-b"])
        .await;
    shell.run("user create shop", 0, &["secretKey="]).await;
    let allow = "acl allow shop Pub Topic:orders";
    assert_eq!(shell.json(allow, 0, "/1/broker").await, json!(["broker-b"]));
    shell.run("read orders --group billing", 0, &[]).await;

    // Add a group.
    brokers.start(2).unwrap();
    shell
        .until("status", 0, &["healthy: 3 of 3 broker groups"])
        .await;
    shell
        .run("topic create orders", 1, &["broker-group add broker-c"])
        .await;
    let file = brokers[0].file.display().to_string();
    let with_file = |part| command(part).replace("/etc/quorumlog/broker.conf", &file);
    shell
        .run("broker-group add broker-c", 1, &["--config FILE"])
        .await;
    let add = format!("{} --yes --route-wait 0s", with_file("add broker-c"));
    shell.run(&add, 0, &["broker-c takes sends"]).await;
    let update = "topic update orders --broker-name broker-c --yes --message-type";
    shell.run(&format!("{update} fifo"), 0, &[]).await;
    shell
        .run("status", 0, &["degraded: 3 of 3", "FIFO in broker-c"])
        .await;
    shell.run(&format!("{update} mixed"), 0, &[]).await;
    shell
        .run(
            "user delete shop -y",
            0,
            &["on broker-a, broker-b, broker-c\n"],
        )
        .await;
    for words in [
        "send orders one two",
        "topic create untracked",
        "send untracked three",
    ] {
        shell
            .run(&format!("{words} --broker-name broker-c"), 0, &[])
            .await;
    }

    // Drain and remove it.
    drain(&shell).await;
    brokers.stop(2).await.unwrap();

    // Remove the lost group.
    shell
        .until(
            "status",
            UNKNOWN,
            &["broker-c is unknown", "forget broker-c"],
        )
        .await;
    shell
        .run("broker-group forget broker-c", 1, &["--config FILE"])
        .await;
    shell
        .run(&with_file("forget"), 0, &["removed broker-c"])
        .await;
    shell
        .run("status", 0, &["healthy: 2 of 2 broker groups"])
        .await;
}

/// Drains `broker-c` until it has no backlog.
async fn drain(shell: &Shell) {
    let backlog = &format!("{} --settle 1s", command("backlog"));
    let drain = &format!("{} --abandon untracked", command("drain"));
    shell.run(backlog, 1, &["producers can still send"]).await;
    shell
        .run(
            command("drain"),
            1,
            &["no other group takes the sends of untracked"],
        )
        .await;
    shell.run(drain, 0, &[]).await;
    shell
        .run(
            "status",
            1,
            &["broker-c is unavailable", "brokerPermission"],
        )
        .await;
    // No other group has this topic, so the send fails as soon as the route has changed.
    shell
        .until(
            "send untracked x",
            1,
            &["broker-c: the route has no writable queue"],
        )
        .await;
    shell.run("broker-group resume broker-c", 0, &[]).await;
    shell.until("send untracked x", 0, &["on broker-c"]).await;
    shell.run(drain, 0, &[]).await;
    shell
        .run(backlog, 1, &["billing  2", "no consumer group"])
        .await;
    let bodies = shell.json("read orders --group billing", 0, "/body").await;
    assert_eq!(bodies, json!(["one", "two"]));
    shell.run(backlog, 1, &["still has a backlog"]).await;
    shell
        .run(
            "topic delete untracked --broker-name broker-c --yes",
            0,
            &[],
        )
        .await;
    shell
        .run(backlog, 1, &["not connected", "--assume-moved"])
        .await;
    shell
        .run(
            &format!("{backlog} --assume-moved billing"),
            0,
            &["no backlog"],
        )
        .await;
}

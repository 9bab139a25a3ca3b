//! The commands that change topics, consumer groups and settings, and that follow a topic.

use std::process::Stdio;

use quorumlog_drills::cluster::Deployment;
use tokio::io::{AsyncBufReadExt, BufReader};

use super::{PATIENCE, Shell, deployment};
use crate::common::prelude::*;

/// Starts the groups a and b with the topic t. Only b has messages and the consumer group g.
async fn two_groups(brokers: &mut Deployment) -> Shell {
    for keys in ["brokerName=a", "brokerName=b\nfileReservedTime=10"] {
        let at = brokers.add(keys).unwrap();
        brokers.start(at).unwrap();
    }
    let shell = Shell::of(brokers.name_server);
    shell.until("status", 0, &["2 of 2 broker groups"]).await;
    let script = "topic create t --queues 2 --message-type fifo | 0 | on a, b
        send t one two -q 1 -k key --broker-name b | 0 |";
    play(&shell, script).await;
    // In its first second, a new topic takes over the readers of the other broker groups.
    tokio::time::sleep(Duration::from_secs(3)).await;
    play(&shell, "read t -g g --count 1 --broker-name b | 0 | one").await;
    shell
}

/// Runs lines of the form `command | exit status | expected text`.
async fn play(shell: &Shell, script: &str) {
    for line in script.lines() {
        let parts: Vec<_> = line.split('|').map(str::trim).collect();
        shell
            .run(parts[0], parts[1].parse().unwrap(), &parts[2..])
            .await;
    }
}

#[tokio::test]
#[ignore]
async fn topics_groups_and_settings_change_in_every_broker_group() {
    let (_dir, mut brokers) = deployment();
    let shell = two_groups(&mut brokers).await;
    let script = r#"topic update t --read-queues 1 -y | 1 | no consumer reads
        topic alter t --queues 1 -y | 0 | queues 2 -> 1 | on a, b
        topic update t --permission read-only -y | 0 | (read and write -> read only)
        topic show t | 0 | 2 messages, read only, message.type=FIFO
        read t | 0 | two
        topic update absent --queues 1 -y | 1 | does not exist
        group update g retryMaxTime=3 | 1 | not a group setting
        group update g consumeEnable=no | 1 | expected a boolean
        group update g retryMaxTimes=-1 | 1 | 0 or more
        group update g groupRetryPolicy={"type":"exponential"} | 1 | or EXPONENTIAL
        group update absent retryMaxTimes=3 | 1 | does not exist
        group create g | 1 | already exists
        group update g retryMaxTimes=3 --broker-name b | 0 |
        group alter g brokerId=2 | 0 | on a, b
        group show g --json --broker-name a | 0 | "retryMaxTimes":3 | "brokerId":2
        group set-mode g pop -t t | 0 | POP mode on a, b
        topic create %DLQ%g | 0 |
        group delete g -y | 0 | (lag 1) | on a, b
        group show g | 1 | does not exist
        topic show %DLQ%g | 1 | does not exist
        group create g | 0 | on a, b
        group lag g -t t | 0 | 2 messages behind
        config set flushDiskType=ASYNC_FLUSH --dry-run | 1 | only at startup
        config set fileReservedTime= -y | 2 | KEY=VALUE
        config set fileReservedTime=5 -y | 0 | to '5' on a, b
        config get fileReservedTime --json | 0 | "source":"run time" | "value":"5"
        config unset fileReservedTime --broker-name b -y | 0 | from '5' to '10'
        config get fileReservedTime --broker-name b | 0 | startup  10
        config get fileReservedTim | 1 | do not report
        retention delete-expired -y | 0 | older than 10 or 5 h
        query key --json | 0 | "result":"stored" | "broker":"b"
        query absent --json | 1 | "result":"not stored""#;
    play(&shell, script).await;
}

#[tokio::test]
#[ignore]
async fn a_dry_run_and_an_unconfirmed_command_change_nothing() {
    let (_dir, mut brokers) = deployment();
    let shell = two_groups(&mut brokers).await;
    play(&shell, "user create u | 0 |\nacl allow u Pub Topic:t | 0 |").await;
    let state = async || {
        let mut text = String::new();
        for words in [
            "topic show t",
            "group lag g",
            "group show g",
            "group list",
            "config get",
            "acl list u",
        ] {
            text += &shell.run(words, 0, &[]).await;
        }
        text
    };
    let before = state().await;
    for words in [
        "topic update t --queues 3",
        "topic delete t",
        "group reset g --to latest",
        "group delete g",
        "group update g retryQueueNums=0",
        "group create h retryQueueNums=0",
        "config set fileReservedTime=1",
        "config unset fileReservedTime",
        "retention delete-expired",
        "transaction rollback p --all",
        "acl remove u Topic:t",
        "user delete u",
        "voter remove n0 --broker-name a",
        "replica remove 1 --broker-name a",
    ] {
        shell.run(words, 1, &["Add --yes"]).await;
        let dry = format!("{words} --dry-run --yes");
        assert_eq!(shell.json(&dry, 0, "/dry_run").await, json!([true]));
    }
    assert_eq!(state().await, before);
    // The consumer group exists only in b.
    play(&shell, "group reset g --to earliest -y | 0 | from 1 to 2").await;
}

#[tokio::test]
#[ignore]
async fn only_a_stopped_slave_can_be_removed() {
    let (_dir, mut brokers) = deployment();
    for role in ["0\nbrokerRole=ASYNC_MASTER", "1\nbrokerRole=SLAVE"] {
        let at = brokers
            .add(&format!("brokerName=a\nbrokerId={role}"))
            .unwrap();
        brokers.start(at).unwrap();
    }
    let shell = Shell::of(brokers.name_server);
    shell.until("status", 0, &["2 of 2"]).await;
    shell.run("replica remove 1 -y", 1, &["is alive"]).await;
    brokers.kill(1);
    shell.until("replica remove 1 -y", 0, &["removed"]).await;
    shell
        .until("replica remove 1 -y", 1, &["no broker has"])
        .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn following_a_topic_survives_a_failover_and_includes_new_queues() {
    let mut cluster = Cluster::start_with(Setup::default().with_slow_elections()).await;
    let shell = Shell::of(cluster.name_servers());
    play(&shell, "topic create t --queues 1 | 0 |\nsend t one | 0 |").await;
    let mut command = tokio::process::Command::new(server_program());
    command
        .args(["read", "t", "-f", "--json"])
        .envs(shell.0.clone());
    let mut reader = command
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(reader.stdout.take().unwrap()).lines();
    let mut next_body = async || {
        let line = tokio::time::timeout(PATIENCE, lines.next_line()).await;
        let line = line.unwrap().unwrap().expect("the reader is running");
        line.parse::<Value>().unwrap()["body"].take()
    };
    assert_eq!(next_body().await, "one");

    let leader = cluster.leader().await;
    cluster.kill(&[leader]);
    cluster.wait_serving().await;
    shell.run("send t two", 0, &[]).await;
    assert_eq!(next_body().await, "two");

    play(
        &shell,
        "topic update t --queues 2 -y | 0 |\nsend t three -q 1 | 0 |",
    )
    .await;
    assert_eq!(next_body().await, "three");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn the_commands_that_read_files_print_only_json() {
    let mut cluster = Cluster::start_with(Setup::default().with_slow_elections()).await;
    let leader = cluster.leader().await;
    cluster.kill(&[0, 1, 2]);
    let node = &cluster[leader];
    let (file, dir) = (node.file.display(), node.store.display());
    for (words, pointer) in [
        (format!("config check {file}"), "/explanation/mode"),
        (format!("config check {file}.absent"), "/errors/0"),
        (format!("doctor -c {file}"), "/0/level"),
        (format!("log verify {dir}"), "/intact"),
        (format!("log dump {dir}"), "/entry"),
    ] {
        let output = cli(&words).arg("--json").finish();
        let has_field = |line: &str| line.parse::<Value>().unwrap().pointer(pointer).is_some();
        let is_json = !output.stdout.is_empty() && output.stdout.lines().all(has_field);
        assert!(is_json, "{words}: {output}");
    }
}

#[tokio::test]
#[ignore]
async fn promote_and_recover_print_json_and_their_dry_runs_leave_no_trace() {
    let (dir, mut brokers) = deployment();
    for role in ["0\nbrokerRole=ASYNC_MASTER", "1\nbrokerRole=SLAVE"] {
        let at = brokers
            .add(&format!("brokerName=a\nbrokerId={role}"))
            .unwrap();
        brokers.start(at).unwrap();
    }
    let shell = Shell::of(brokers.name_server);
    shell.until("status", 0, &["healthy", "2 of 2"]).await;
    let (file, store) = (brokers[1].file.clone(), brokers[1].store.clone());
    let before = std::fs::read(&file).unwrap();
    let promote = format!("promote {}", file.display());
    shell
        .run(&format!("{promote} --alone"), 1, &["Add --yes"])
        .await;
    let dry = format!("{promote} --dry-run");
    assert_eq!(shell.json(&dry, 0, "/dry_run").await, json!([true]));
    assert_eq!(std::fs::read(&file).unwrap(), before);
    assert_eq!(shell.json(&promote, 0, "/broker").await, json!(["a"]));

    brokers.kill(0);
    brokers.kill(1);
    let backup = dir.path().join("backup").display().to_string();
    shell
        .run(&format!("backup {} {backup}", store.display()), 0, &[])
        .await;
    for option in ["--yes", "--yes --accept-loss"] {
        std::fs::remove_dir_all(&store).unwrap();
        let recover = format!("recover -c {} --from {backup} {option}", file.display());
        let dry = format!("{recover} --dry-run");
        assert_eq!(shell.json(&dry, 0, "/dry_run").await, json!([true]));
        assert!(!store.exists(), "{dry}");
        assert_eq!(shell.json(&recover, 0, "/dry_run").await, json!([false]));
    }
}

//! The commands that show or move the leadership: `status`, `doctor`, `leader` and `maintenance`.

use crate::common::prelude::*;

fn run(words: &str) -> Finished {
    let mut command = std::process::Command::new(server_program());
    command.args(words.split(' ')).finish()
}

/// Repeats a command until it prints `text`.
async fn until_prints(words: &str, text: &str) -> Finished {
    until_ok(text, async || match run(words) {
        output if output.contains(text) => Ok(output),
        output => Err(output),
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn the_leadership_is_transferred_and_a_node_is_maintained() {
    let cluster = Setup::default().with_slow_elections().start("t", 1).await;
    let at = |words: &str| format!("{words} --namesrv {}", cluster.name_servers());
    let first = cluster.leader().await;
    until_prints(&at("status"), "healthy").await;
    run(&at("leader transfer")).into_result().unwrap();
    assert_ne!(cluster.leader().await, first);
    until_prints(&at("status"), "healthy").await;
    for (words, code, text) in [
        ("leader transfer n9", 1, "has no node n9"),
        ("leader transfer n1", 0, "n1"),
        ("leader transfer n1", 0, "n1 already leads"),
        ("maintenance check n1", 1, "not in maintenance"),
        ("maintenance begin n1 --ignore-clients", 0, "safe to stop"),
        ("maintenance check n1", 1, "refreshed their routes"),
        ("maintenance begin n1", 0, "n1 is safe to stop: 2 replicas"),
        ("maintenance check n1 --json", 0, "safe_to_stop"),
        ("maintenance begin n2", 1, "no majority"),
        ("leader transfer n1", 1, "n1 is in maintenance"),
        ("status", 0, "`quorumlog maintenance end n1`"),
        ("maintenance end n1", 0, "out of maintenance"),
        ("status", 0, "healthy"),
    ] {
        let output = run(&at(words));
        assert!(
            output.code == Some(code) && output.contains(text),
            "{words}: {output}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn the_status_is_short() {
    let mut cluster = Cluster::start().await;
    let status = format!("status --namesrv {}", cluster.name_server(0));
    // Until then, one more line suggests the finalization.
    let finalize = status.replacen("status", "upgrade finalize --yes", 1);
    until_prints(&finalize, "raised the format level").await;
    let healthy = until_prints(&status, "mode DLedger, format level 2").await;
    assert_eq!(healthy.stdout.lines().count(), 9, "{healthy}");
    cluster.kill(&[1, 2]);
    let lost = until_prints(&status, "the majority is lost").await;
    assert!(lost.stdout.lines().next().unwrap().len() <= 100, "{lost}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn the_status_of_a_pair_shows_a_single_copy_and_no_internal_id() {
    let keys = "totalReplicas=2\ninSyncReplicas=2\nenableAutoInSyncReplicas=true";
    let mut pair = Pair::start(1, keys).await;
    pair.until_filled(1).await;
    let status = format!("status --broker {},{}", pair.address(0), pair.address(1));
    let old = pair.address(0).to_string();
    let has_no_id = |output: &Finished| {
        let mut rows = output.stdout.lines();
        rows.any(|row| row.split_whitespace().take(2).eq(["-", old.as_str()]))
    };
    until_prints(&status, "2 of 2 in sync").await;
    pair.promote(1).await;
    let promoted = format!("healthy: the master at {}", pair.address(1));
    let output = until_prints(&status, &promoted).await;
    assert!(
        has_no_id(&output) && !output.contains("one copy"),
        "{output}"
    );
    pair.kill(0);
    let output = until_prints(&status, "new messages have only one copy").await;
    assert!(has_no_id(&output), "{output}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn the_doctor_finds_a_dead_or_paused_peer_on_its_own_machine() {
    let port = free_port();
    let list = format!(
        "127.0.0.1:{port};127.0.0.1:{};127.0.0.1:{}",
        port + 1,
        port + 2
    );
    let setup = Setup::default()
        .in_controller_mode(port)
        .with("controllerAddr", &list);
    let mut cluster = Cluster::start_with(setup).await;
    let doctor = format!("doctor -c {}", cluster[2].file.display());
    let assert_reachable_peers = |count| {
        let output = run(&doctor);
        assert_eq!(
            output.stdout.matches(": round trip").count(),
            count,
            "{output}"
        );
        output
    };
    cluster.kill(&[0]);
    assert!(assert_reachable_peers(1).contains("Connection refused"));
    cluster.pause(1);
    assert_reachable_peers(0);
}

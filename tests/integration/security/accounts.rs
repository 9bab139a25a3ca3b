//! The first admin, weak passwords, and the audit lines of changes.

use quorumlog_config::Config;
use quorumlog_drills::wire::Identity;
use quorumlog_protocol::codes::request;

use super::fixture::*;
use crate::common::prelude::*;

fn of_user(code: i32, name: &str, body: Value) -> Frame {
    Frame::request(code)
        .with("username", name)
        .with_body(body.to_string())
}

#[apply(simulated)]
async fn a_deleted_first_admin_stays_deleted() {
    let mut cluster = secured(Setup::default()).await;
    let ann = json!({"password": password("ann"), "userType": "Super"});
    call_ok(&cluster.connect(0).await, of_user(3001, "ann", ann)).await;
    Identity::set_for_thread(identity("ann"));
    call_ok(&cluster.connect(0).await, of_user(3003, "root", json!({}))).await;
    // One node stops with a checkpoint, and the others replay their logs.
    cluster.terminate(0).await;
    cluster.kill(&[1, 2]);
    cluster.restart_dead().await;
    for at in 0..3 {
        let root = connect(&identity("root"), cluster.address(at)).await;
        assert_eq!(
            code_of(&root, Frame::request(request::AUTH_LIST_USER)).await,
            NO_PERMISSION
        );
    }
}

#[apply(simulated)]
async fn a_new_initial_user_replaces_a_lost_password() {
    let mut cluster = secured(Setup::default()).await;
    let rescue = json!({"username": "rescue", "password": password("rescue")});
    for at in 0..3 {
        cluster
            .restart_with(at, &format!("initAuthenticationUser={rescue}"))
            .await;
    }
    let rescue = connect(&identity("rescue"), cluster.address(2)).await;
    let change = of_user(3002, "root", json!({"password": password("new")}));
    call_ok(&rescue, change).await;
    let root = connect(&login("root", &password("new")), cluster.address(0)).await;
    root.call(of_user(3003, "rescue", json!({}))).await.unwrap();
}

#[apply(simulated)]
async fn a_weak_password_needs_an_explicit_exception() {
    let cluster = secured(Setup::default()).await;
    let follower = cluster.followers().await[0];
    let root = cluster.connect(follower).await;
    for (code, weak) in [(3001, "1"), (3002, "A LONG RANDOM TEXT")] {
        let request = || of_user(code, "old", json!({"password": weak}));
        let refusal = text_of(&root.request(request()).await.unwrap());
        assert!(refusal.contains("--allow-weak-password"), "{refusal}");
        call_ok(&root, request().with("allowWeakPassword", true)).await;
        call_ok(&root, of_user(3002, "old", json!({"userType": "Super"}))).await;
        let old = connect(&login("old", weak), cluster.address(follower)).await;
        old.call(Frame::request(request::AUTH_LIST_USER))
            .await
            .unwrap();

        let user = json!({"username": "admin", "password": weak});
        let error = Config::parse(&format!("initAuthenticationUser={user}"), "f").unwrap_err();
        assert!(error.problem.contains("weak"), "{error}");
    }
}

#[tokio::test]
#[ignore = "reads the log file of a process"]
async fn the_audit_log_records_effects() {
    let cluster = secured(Setup::single()).await;
    let root = cluster.connect(0).await;
    add_user(&root, "eve", None).await;
    let entry = json!({"resource": "Cluster:*", "actions": ["Update"], "decision": "Allow"});
    let padded = json!({"a": "planted".repeat(1000), "policies": [{"entries": [entry]}]});
    let topic = Frame::request(request::UPDATE_AND_CREATE_TOPIC)
        .with("topic", "t")
        .with("perm", 4);
    for (request, effect) in [
        (
            of_user(3002, "eve", json!({"userType": "super"})),
            "username=eve userType=Super",
        ),
        (
            of_user(3002, "eve", json!({"userStatus": "disable"})),
            "userStatus=disable",
        ),
        (
            of_user(3002, "eve", json!({"password": password("new")})),
            "password=(set)",
        ),
        (
            Frame::request(request::UPDATE_BROKER_CONFIG).with_body("fileReservedTime=1"),
            "fileReservedTime=1",
        ),
        (
            topic.with("readQueueNums", 2).with("writeQueueNums", 3),
            "writeQueueNums=3 perm=4",
        ),
        (
            of_user(3006, "eve", padded).with("subject", "User:eve"),
            "Cluster:*",
        ),
    ] {
        root.call(request).await.unwrap();
        let log = cluster[0].log();
        let line = log
            .lines()
            .rfind(|line| line.contains("audit: admin request"))
            .unwrap();
        assert!(line.contains(effect) && line.contains("done"), "{line}");
        assert!(!log.contains("planted"), "{log}");
    }
}

#[apply(simulated)]
async fn the_audit_record_of_a_setting_names_the_user() {
    let cluster = secured(Setup::default()).await;
    let follower = cluster.connect_follower().await;
    call_ok(
        &follower,
        Frame::request(request::UPDATE_BROKER_CONFIG).with_body("fileReservedTime=1"),
    )
    .await;
    call_ok(
        &follower,
        Frame::request(request::WIPE_WRITE_PERM_OF_BROKER).with("brokerName", BROKER),
    )
    .await;
    let info = cluster.connect_leader().await.runtime_info().await.unwrap();
    let records = &info["settingChanges"];
    assert_eq!(
        records.matches("from User:root at ").count(),
        2,
        "{records}"
    );
}

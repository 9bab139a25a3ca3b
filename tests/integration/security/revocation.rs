//! Changes of users while their clients are connected, across leader changes and restarts.

use quorumlog_protocol::codes::request;
use tokio::time::timeout;

use super::fixture::*;
use crate::common::prelude::*;

#[apply(simulated)]
async fn a_revocation_ends_held_requests_and_memberships_on_every_node() {
    let cluster = secured(Setup::default()).await;
    cluster.create_topic("own", 1).await;
    let root = cluster.connect_follower().await;
    let of_user = |code| {
        Frame::request(code)
            .with("username", "ann")
            .with("subject", "User:ann")
    };
    for revocation in [
        of_user(3003),
        of_user(3008),
        of_user(3008).with("resource", "Topic:own"),
        of_user(3002).with_body(r#"{"password":"another-password"}"#),
        of_user(3002).with_body(r#"{"userStatus":"disable"}"#),
    ] {
        root.call(of_user(3003)).await.unwrap();
        add_user(&root, "ann", Some("own")).await;
        let (mut held, mut clients) = (tokio::task::JoinSet::new(), Vec::new());
        let mut pull = Pull::new("own", "own", 0, 0);
        pull.suspend = Some(Duration::from_secs(15));
        let pop = named("own").request(200_050).with("pollTime", 15_000);
        for at in 0..3 {
            let member = connect(&identity("ann"), cluster.address(at)).await;
            member.call(named("own").request(34)).await.unwrap();
            clients.push(member);
            for request in [pull.request(), pop.clone()] {
                let client = connect(&identity("ann"), cluster.address(at)).await;
                held.spawn(async move { client.request(request).await.unwrap() });
            }
        }
        sleep(Duration::from_millis(300)).await;
        assert_eq!(
            held.try_join_next().map(Result::unwrap),
            None,
            "{revocation:?}"
        );
        root.call(revocation).await.unwrap();
        for client in &clients {
            assert_eq!(
                code_of(client, named("own").request(310)).await,
                NO_PERMISSION
            );
        }
        for response in timeout(Duration::from_millis(100), held.join_all())
            .await
            .unwrap()
        {
            assert_eq!(response.code, NO_PERMISSION, "{response:?}");
        }
        until("the member is removed", async || {
            consumer_list(&root, "own").await.unwrap().is_empty()
        })
        .await;
    }
}

#[apply(simulated)]
async fn users_survive_a_restart_and_work_without_a_majority() {
    let mut cluster = secured(Setup::default()).await;
    cluster.create_topic("own", 1).await;
    add_user(&cluster.connect_leader().await, "ann", Some("own")).await;
    cluster.restart_all().await;
    let client = connect(&identity("ann"), cluster.address(0)).await;
    client.call(named("own").request(310)).await.unwrap();
    cluster.kill(&[1, 2]);
    let code = async |topic| client.request(named(topic).request(310)).await.unwrap();
    until("writes are rejected", async || {
        text_of(&code("own").await).contains("[REFUSED] in-sync replicas not enough")
    })
    .await;
    assert_eq!(code("other").await.code, NO_PERMISSION);
}

#[apply(simulated)]
async fn a_node_that_restarts_alone_refuses_only_the_users_that_its_last_entries_change() {
    let mut cluster = secured(Setup::default().with("slaveReadEnable", "true")).await;
    cluster.create_topic("own", 1).await;
    let pull = Pull::new("own", "own", 0, 0).request();
    let root = cluster.connect_leader().await;
    add_user(&root, "bob", Some("own")).await;
    root.call(named("own").request(310)).await.unwrap();
    root.call(pull.clone()).await.unwrap();
    for (user, revocation) in [
        ("deleted", Frame::request(request::AUTH_DELETE_USER)),
        ("restricted", Frame::request(request::AUTH_DELETE_ACL)),
        (
            "changed",
            Frame::request(request::AUTH_UPDATE_USER)
                .with_body(r#"{"password":"another-password"}"#),
        ),
    ] {
        let root = cluster.connect_leader().await;
        add_user(&root, user, Some("own")).await;
        // Later writes store the commit index of the user's creation.
        for _ in 0..3 {
            sleep(Duration::from_secs(2)).await;
            root.call(named("own").request(310)).await.unwrap();
        }
        let follower = cluster.followers().await[0];
        let address = cluster.address(follower);
        let pull_as = async |user| {
            let client = connect(&identity(user), address).await;
            client.request(pull.clone()).await.unwrap()
        };
        let revocation = revocation
            .with("username", user)
            .with("subject", format!("User:{user}"));
        root.call(revocation).await.unwrap();
        assert_eq!(pull_as(user).await.code, NO_PERMISSION);

        cluster.kill(&[0, 1, 2]);
        cluster.spawn(follower);
        sleep(Duration::from_secs(10)).await;
        assert_eq!(pull_as("bob").await.code, code::SUCCESS);
        let refused = pull_as(user).await;
        assert!(
            refused.remark_text().contains("cannot verify"),
            "{user}: {refused:?}"
        );

        cluster.restart_dead().await;
        until("the refusal is final", async || {
            pull_as(user).await.code == NO_PERMISSION
        })
        .await;
    }
}

#[apply(simulated)]
async fn a_borrowed_producer_name_receives_no_checks_and_no_replies() {
    let keys = [
        ("transactionTimeOut", "100"),
        ("transactionCheckInterval", "100"),
        ("transactionCheckMax", "1"),
    ];
    let cluster = secured(Setup::single().with_all(&keys)).await;
    let root = cluster.connect(0).await;
    for user in ["ann", "eve"] {
        cluster.create_topic(user, 1).await;
        add_user(&root, user, Some(user)).await;
    }
    let [ann, eve] = [
        connect(&identity("ann"), root.peer()).await,
        connect(&identity("eve"), root.peer()).await,
    ];
    eve.heartbeat("ann", &["ann"], &[]).await.unwrap();
    let half = |topic| send_request(&Message::new(topic, 0, "", "text").half("ann"));
    let sent = ann.call(half("ann")).await.unwrap();
    assert_ne!(code_of(&root, named("ann").request(324)).await, 0);
    assert_eq!(eve.server_request(Duration::from_secs(2)).await, None);
    // The transaction is still open, and does not hide a later transaction of the group.
    eve.call(half("eve")).await.unwrap();
    assert_eq!(eve.server_request(TIMEOUT).await.unwrap().code, 39);
    ann.call(sent.end_transaction("ann", true)).await.unwrap();
    assert_eq!(root.max_offset("ann", 0).await, Ok(1));
}

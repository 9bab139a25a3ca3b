//! Connections that have not logged in. All clients have one address, as behind a load balancer.

use std::cell::Cell;

use futures_util::future::join_all;
use futures_util::stream;
use quorumlog_drills::simulator;
use quorumlog_drills::wire::Identity;
use quorumlog_protocol::codes::request;
use quorumlog_protocol::grpc::{Code, HeartbeatResponse};
use tokio::io::{AsyncWriteExt, copy, sink};
use tokio::time::{Instant, timeout};

use super::fixture::*;
use crate::common::grpc::{self, Client, message};
use crate::common::prelude::*;

const SECOND: Duration = Duration::from_secs(1);

async fn one_node(setup: Setup) -> Cluster {
    let cluster = secured(Setup { nodes: 1, ..setup }).await;
    cluster.create_topic("own", 1).await;
    add_user(&cluster.connect(0).await, "ann", Some("own")).await;
    cluster
}

/// Guesses the password of root on 400 connections to three ports. Returns the number of guesses.
async fn guess_for(time: Duration, cluster: &Cluster, reconnects: bool) -> usize {
    let (count, each) = (Cell::new(0), if reconnects { 1 } else { usize::MAX });
    let wrong = login("root", "guess");
    let remoting = async |distance| {
        let client = connect(&wrong, port(cluster, 0, distance)).await;
        for _ in 0..each {
            assert_ne!(
                code_of(&client, Frame::request(request::GET_BROKER_CLUSTER_INFO)).await,
                0
            );
            count.set(count.get() + 1);
        }
    };
    let grpc = async || {
        let client = Client::connect(grpc::address(cluster, 0), "c").await;
        let client = client.signed("root", "guess");
        for _ in 0..each {
            assert_eq!(client.code("Heartbeat", &()).await, Code::Unauthorized);
            count.set(count.get() + 1);
        }
    };
    let guess = async |number: usize| {
        loop {
            match number % 3 {
                0 => remoting(0).await,
                1 => remoting(3).await,
                _ => grpc().await,
            }
        }
    };
    let _never_ends = timeout(time, join_all((0..400).map(guess))).await;
    count.get()
}

#[apply(simulated)]
async fn guessing_is_slow_and_locks_nobody_out() {
    let cluster = one_node(Setup::default()).await;
    let established = cluster.connect(0).await;
    established
        .call(Frame::request(request::GET_BROKER_CLUSTER_INFO))
        .await
        .unwrap();
    let login_ms = async |user| {
        let begun = Instant::now();
        let client = connect(&identity(user), cluster.address(0)).await;
        client
            .call(Frame::request(request::GET_BROKER_CLUSTER_INFO))
            .await
            .unwrap();
        begun.elapsed().as_millis()
    };
    // The right password waits too, or the absence of a quick response would reveal a wrong one.
    for (reconnects, guesses_max, root_ms) in [(false, 560, 90..300), (true, 2800, 1800..2100)] {
        let users = async {
            sleep(5 * SECOND).await;
            let begun = Instant::now();
            established
                .call(Frame::request(request::GET_BROKER_CLUSTER_INFO))
                .await
                .unwrap();
            login_ms("ann").await;
            assert!(begun.elapsed() < SECOND / 20);
            let waited = login_ms("root").await;
            assert!(root_ms.contains(&waited), "{waited}");
        };
        let (guesses, ()) = tokio::join!(guess_for(13 * SECOND, &cluster, reconnects), users);
        assert!((400..guesses_max).contains(&guesses), "{guesses}");
    }
}

#[apply(simulated)]
async fn only_a_connection_that_owes_a_login_has_a_deadline() {
    let cluster = one_node(Setup::default().with("authenticationWhitelist", "105")).await;
    let (nobody, mut clients) = (Identity::default(), Vec::new());
    for (who, distance, code) in [
        (&nobody, 0, 106),
        (&nobody, 3, 106),
        (&nobody, 3, 105),
        (&identity("ann"), 0, 106),
    ] {
        let client = connect(who, port(&cluster, 0, distance)).await;
        client.request(named("own").request(code)).await.unwrap();
        clients.push(client);
    }
    clients.push(connect(&nobody, cluster.address(0)).await);
    let stranger = Client::connect(grpc::address(&cluster, 0), "c").await;
    let user = Client::connect(grpc::address(&cluster, 0), "c").await;
    let user = user.signed("ann", &password("ann"));
    user.send(&message("own", "m", |_| {})).await;
    for (seconds, expected) in [
        (28, [true; 7]),
        (4, [false, false, true, true, false, false, true]),
    ] {
        sleep(seconds * SECOND).await;
        let mut open: Vec<_> = clients
            .iter()
            .map(|client| client.closed().is_none())
            .collect();
        for client in [&stranger, &user] {
            open.push(client.open("Probe", stream::empty()).await.is_some());
        }
        assert_eq!(open, expected);
    }
}

#[apply(simulated)]
async fn strangers_give_their_connections_up_to_users() {
    let cluster = one_node(Setup::default().with("maxClientConnections", "100")).await;
    let (mut strangers, mut users) = (Vec::new(), Vec::new());
    for _ in 0..3 {
        for _ in 0..100 {
            strangers.push(simulator::connect(cluster.address(0)).await.unwrap());
        }
        users.push(connect(&identity("ann"), cluster.address(0)).await);
        for user in &users {
            user.call(named("own").request(310)).await.unwrap();
        }
    }
}

#[apply(simulated)]
async fn a_user_can_begin_with_many_calls_and_a_stranger_cannot() {
    let cluster = one_node(Setup::default()).await;
    let connect = async || Client::connect(grpc::address(&cluster, 0), "c").await;
    let user = connect().await.signed("ann", &password("ann"));
    let send = async |number: usize| {
        let mut message = message("own", &format!("m{number}"), |_| {});
        message.body = vec![1; if number == 0 { 2 << 20 } else { 10 }].into();
        user.send(&message).await
    };
    join_all((0..500).map(send)).await;

    // The rejection does not wait for the body.
    let stranger = connect().await;
    let call = async |_| {
        let mut responses = stranger.open("SendMessage", stream::pending()).await?;
        Some(responses.next::<HeartbeatResponse>().await?.status?.code())
    };
    let codes = timeout(15 * SECOND, join_all((0..3000).map(call))).await;
    let codes: Vec<_> = codes.unwrap().into_iter().flatten().collect();
    assert!((100..160).contains(&codes.len()), "{}", codes.len());
    assert!(codes.iter().all(|code| *code == Code::Unauthorized));
}

#[apply(simulated)]
async fn a_connection_is_closed_after_many_streams_that_start_no_call() {
    // Without authentication, the connection has the limits of a user.
    let mut cluster = grpc::prepare(Setup::default()).await;
    cluster.restart_dead().await;
    let address = grpc::address(&cluster, 0);
    Client::connect(address, "c").await;
    // 100 fields of the static table exceed the size of a header list.
    let fields = [&[0x83, 0x86, 0x84][..], &[0x90; 100]].concat();
    for is_priority in [false, true] {
        let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0".to_vec();
        for stream in (1..400_u32).step_by(2).map(u32::to_be_bytes) {
            bytes.extend(match is_priority {
                // The stream depends on itself.
                true => [&[0, 0, 5, 2, 0][..], &stream, &stream, &[1]].concat(),
                false => [&[0, 0, fields.len() as u8, 1, 4][..], &stream, &fields].concat(),
            });
        }
        let mut socket = simulator::connect(address).await.unwrap();
        let _may_be_closed = socket.write_all(&bytes).await;
        let closed = timeout(5 * SECOND, copy(&mut socket, &mut sink())).await;
        assert!(closed.is_ok(), "the connection is still open");
    }
}

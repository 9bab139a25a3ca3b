//! Access control: every endpoint as seen by an untrusted address, and clients behind a load
//! balancer.

use super::routes::{prepared, valid};
use super::*;

/// Request codes that producers and consumers need. Any address may send them.
const CLIENT_CODES: [i32; 35] = [
    10, 11, 12, 14, 15, 29, 30, 31, 32, 33, 34, 35, 36, 37, 38, 41, 42, 46, 105, 106, 310, 320,
    324, 325, 351, 352, 361, 370, 400, 200_050, 200_051, 200_052, 200_053, 200_054, 200_151,
];
const LISTENERS: [Listener; 3] = [Listener::Broker, Listener::WriteFront, Listener::NameServer];

/// Sends every request code to every listener from an untrusted address, and checks that admin
/// requests are rejected without any effect.
async fn walk(connect: impl AsyncFn(&Server, Listener) -> Client) {
    let (server, mut own) = prepared().await;
    own.topic("nobodys").await;
    drop(own);
    let (store, group) = (&server.node.store, &server.node.routing.group);
    until("the system topics exist", || {
        store.topic("TBW102").is_some()
    })
    .await;
    until("the setup client has left", || {
        server.node.clients.registry().members("g").is_empty()
    })
    .await;
    let (applied, topics, groups) = (store.applied_index(), store.topics(), store.groups());
    let routes = server.router.endpoints();
    let all = code::ALL.iter().map(|(code, _)| *code);
    let others = Vec::from_iter(
        (0..1100)
            .chain(all)
            .filter(|code| !CLIENT_CODES.contains(code)),
    );
    for listener in LISTENERS {
        let mut untrusted = connect(&server, listener).await;
        for &code in &others {
            let (fields, body) = valid(code).unwrap_or_default();
            let header = untrusted.call(code, &fields, &body).await.header;
            match routes
                .find(listener, kind_of(code))
                .map(|route| route.audience)
            {
                None => assert_eq!(header.code, 3, "{code}"),
                Some(Audience::Observer(_)) => assert_ne!(header.code, 16, "{code}"),
                Some(Audience::Client(_) | Audience::Node) => {
                    panic!("{code} is unexpectedly open to all clients")
                }
                Some(Audience::Admin(_) | Audience::Peer) => {
                    assert_eq!(header.code, 16, "{code}");
                    assert!(header.remark.unwrap().as_str().contains("Whitelist"));
                }
            }
            assert_eq!(store.applied_index(), applied, "{code} wrote to the log");
        }
    }
    let mut untrusted = connect(&server, Listener::Broker).await;
    for code in CLIENT_CODES {
        let (fields, body) = valid(code).unwrap();
        assert_ne!(
            untrusted.call(code, &fields, &body).await.header.code,
            16,
            "{code}"
        );
    }
    assert!(topics.iter().all(|topic| store.topics().contains(topic)));
    assert!(groups.iter().all(|group| store.groups().contains(group)));
    assert!(store.settings(|settings| *settings == Default::default()));
    assert_eq!(store.queue_bounds("t", 0).unwrap().0, 0);
    assert_eq!(group.view().borrow().members.len(), 1);
    group.shutdown().await;
}

/// Connects from `from` and sends `header` in pieces.
async fn behind(server: &Server, from: SocketAddr, listener: Listener, header: &[u8]) -> Client {
    let mut client = server.connect(from, listener);
    for piece in header.chunks(5) {
        client.stream.write_all(piece).await.unwrap();
        tokio::task::yield_now().await;
    }
    client
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn an_untrusted_client_behind_a_local_load_balancer_has_no_admin_rights() {
    let header = b"PROXY TCP4 203.0.113.9 127.0.0.1 4000 10911\r\n";
    walk(async |server, listener| behind(server, LOCAL_CALLER, listener, header).await).await;
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn an_untrusted_client_on_another_machine_has_no_admin_rights() {
    // A dual-stack socket reports an IPv4 client with an IPv4-mapped address.
    let from = "[::ffff:203.0.113.9]:4000".parse().unwrap();
    for spoofed in ["", "PROXY TCP4 127.0.0.1 127.0.0.1 4000 10911\r\n"] {
        walk(async |server, listener| behind(server, from, listener, spoofed.as_bytes()).await)
            .await;
    }
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn a_proxy_header_sets_the_client_address_only_from_a_trusted_load_balancer() {
    let v2 = |rest: &[u8]| [b"\r\n\r\n\0\r\nQUIT\n", rest].concat();
    // Each case: the PROXY header, the client address in it, and the response code of an admin
    // request.
    let cases = [
        (
            b"PROXY TCP4 203.0.113.7 127.0.0.1 4000 1\r\n".to_vec(),
            "203.0.113.7:4000",
            0,
        ),
        (
            b"PROXY TCP6 2001:db8::1 ::1 4000 1\r\n".to_vec(),
            "[2001:db8::1]:4000",
            16,
        ),
        (b"PROXY UNKNOWN\r\n".to_vec(), "127.0.0.1:", 16),
        (
            v2(&[
                0x21, 0x11, 0, 15, 203, 0, 113, 8, 127, 0, 0, 1, 0, 80, 0, 1, 4, 0, 0,
            ]),
            "203.0.113.8:80",
            16,
        ),
        (v2(&[0x20, 0, 0, 0]), "127.0.0.1:", 0),
    ];
    for from in ["127.0.0.1", "203.0.113.1"] {
        let server = Server::with(&format!(
            "adminWhitelist=203.0.113.7\nproxyProtocolFrom={from}"
        ))
        .await;
        for (header, address, wanted) in &cases {
            let mut client = behind(&server, LOCAL_CALLER, Listener::Broker, header).await;
            client.heartbeat("c1", "t", "*").await;
            let peer = server
                .node
                .clients
                .registry()
                .member("g", "c1")
                .unwrap()
                .channel
                .address()
                .to_string();
            let is_trusted = from == "127.0.0.1";
            let expected = if is_trusted { address } else { "127.0.0.1:" };
            assert!(peer.starts_with(expected), "{peer}");
            let reply = client
                .call(code::DELETE_TOPIC_IN_BROKER, &[("topic", "t")], "")
                .await;
            assert_eq!(reply.header.code, *wanted, "{address}");
        }
        let header = b"PROXY TCP4 me you\r\n";
        let mut garbled = behind(&server, LOCAL_CALLER, Listener::Broker, header).await;
        let read = timeout(TIMEOUT, garbled.stream.read_u8()).await;
        assert!(read.unwrap().is_err());
        server.node.routing.group.shutdown().await;
    }
}

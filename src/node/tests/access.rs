//! Who may ask what: the table of routes walked by a stranger, and clients behind a balancer.

use quorumlog_chaos::cluster::Network;

use super::routes::{prepared, valid};
use super::*;

/// What producers and consumers need. One more here is one more that anybody may send.
const OF_CLIENTS: [i32; 35] = [
    10, 11, 12, 14, 15, 29, 30, 31, 32, 33, 34, 35, 36, 37, 38, 41, 42, 46, 105, 106, 310, 320,
    324, 325, 351, 352, 361, 370, 400, 200_050, 200_051, 200_052, 200_053, 200_054, 200_151,
];
const LISTENERS: [Listener; 3] = [Listener::Broker, Listener::WriteFront, Listener::NameServer];

/// Sends every code at every port.
async fn walk(connect: impl AsyncFn(&Server, Listener) -> Client) {
    let (server, mut own) = prepared().await;
    own.topic("nobodys").await;
    drop(own);
    let (store, group) = (&server.node.store, &server.node.cluster.group);
    until("its own topics are made", || {
        store.topic("TBW102").is_some()
    })
    .await;
    until("its client is gone", || {
        server.node.clients.members("g").is_empty()
    })
    .await;
    let (applied, topics, groups) = (store.applied_index(), store.topics(), store.groups());
    let routes = server.router.endpoints();
    let all = code::ALL.iter().map(|(code, _)| *code);
    let others = Vec::from_iter(
        (0..1100)
            .chain(all)
            .filter(|code| !OF_CLIENTS.contains(code)),
    );
    for listener in LISTENERS {
        let mut stranger = connect(&server, listener).await;
        for &code in &others {
            let (fields, body) = valid(code).unwrap_or_default();
            let header = stranger.call(code, &fields, &body).await.header;
            match routes
                .find(listener, kind_of(code))
                .map(|route| route.audience)
            {
                None => assert_eq!(header.code, 3, "{code}"),
                Some(Audience::Observer) => assert_ne!(header.code, 16, "{code}"),
                Some(Audience::Client | Audience::Node) => panic!("{code} is open to anybody"),
                Some(Audience::Admin) => {
                    assert_eq!(header.code, 16, "{code}");
                    assert!(header.remark.unwrap().as_str().contains("adminWhitelist"));
                }
            }
            assert_eq!(store.applied_index(), applied, "{code} wrote to the log");
        }
    }
    let mut stranger = connect(&server, Listener::Broker).await;
    for code in OF_CLIENTS {
        let (fields, body) = valid(code).unwrap();
        assert_ne!(
            stranger.call(code, &fields, &body).await.header.code,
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

async fn behind(port: SocketAddr, header: &[u8]) -> Client {
    let mut client = Client::connect(port).await;
    client.stream.set_nodelay(true).unwrap();
    for piece in header.chunks(5) {
        client.stream.write_all(piece).await.unwrap();
    }
    client
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stranger_behind_a_balancer_on_this_machine_changes_nothing() {
    let header = b"PROXY TCP4 203.0.113.9 127.0.0.1 4000 10911\r\n";
    walk(async |server, listener| behind(open_port(&server.router, listener).await, header).await)
        .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn a_stranger_in_another_network_namespace_changes_nothing() {
    let network = Network::create(1).unwrap();
    for lie in ["", "PROXY TCP4 127.0.0.1 127.0.0.1 4000 10911\r\n"] {
        walk(async |server, listener| {
            let socket = network.nodes[0]
                .run(|| Ok(std::net::TcpListener::bind("[::]:0")?))
                .unwrap();
            let address = (Network::address(0), socket.local_addr().unwrap().port());
            let stream = network
                .clients
                .run(|| Ok(std::net::TcpStream::connect(address)?))
                .unwrap();
            socket
                .set_nonblocking(true)
                .and(stream.set_nonblocking(true))
                .unwrap();
            tokio::spawn(serve(
                TcpListener::from_std(socket).unwrap(),
                listener,
                server.router.clone(),
            ));
            let mut stream = TcpStream::from_std(stream).unwrap();
            stream.write_all(lie.as_bytes()).await.unwrap();
            Client {
                stream,
                ..server.client().await
            }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_proxy_header_names_the_client_only_when_a_known_balancer_sends_it() {
    let v2 = |rest: &[u8]| [b"\r\n\r\n\0\r\nQUIT\n", rest].concat();
    // The header, the client that it names, the code for an admin's request.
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
        for (header, told, wanted) in &cases {
            let mut client = behind(server.listener, header).await;
            client.heartbeat("c1", "t", "*").await;
            let peer = server
                .node
                .clients
                .member("g", "c1")
                .unwrap()
                .0
                .address()
                .to_string();
            assert!(
                peer.starts_with(if from == "127.0.0.1" {
                    told
                } else {
                    "127.0.0.1:"
                }),
                "{peer}"
            );
            let reply = client
                .call(code::DELETE_TOPIC_IN_BROKER, &[("topic", "t")], "")
                .await;
            assert_eq!(reply.header.code, *wanted, "{told}");
        }
        let mut garbled = behind(server.listener, b"PROXY TCP4 me you\r\n").await;
        assert!(
            timeout(PATIENCE, garbled.stream.read_u8())
                .await
                .unwrap()
                .is_err()
        );
        server.node.cluster.group.shutdown().await;
    }
}

//! Attacks on the gRPC and HTTP ports of a secured group: without credentials, and as a user
//! without rights.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::stream;
use prost::Message;
use quorumlog_protocol::grpc::{Encoding, PATH_PREFIX, SendMessageRequest, Status};
use tokio::io::{AsyncReadExt, AsyncWriteExt, copy, sink};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout};

use super::{ATTACKER, MIB, RESIDENT_MAX, connect_as_attacker, grpc, is_debug_server, terms};
use crate::common::grpc::{Client, address, framed, message};
use crate::common::prelude::*;
use crate::security::fixture::*;

const ATTACK_TIME: Duration = Duration::from_secs(3);
/// The memory of a node after the first attacks, whose frames have almost no content.
const TINY_FRAMES_RESIDENT_MAX: u64 = 180 << 20;
const CLIENT_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Attack {
    /// Sends DATA frames of one byte, between large ignored frames, to a call that has to wait.
    TinyFrames,
    /// Sends a gzip body of 512 KiB that consists of empty blocks.
    EmptyBlocks,
    /// Starts large sends and does not finish them.
    StalledSends,
    /// Connects to the HTTP port, and sends nothing.
    HttpSilence,
    HttpRequests,
}

/// Each attack with its user and its connections per node. `nobody` has no rights, and `unknown`
/// does not exist.
const ATTACKS: [(Attack, Option<&str>, usize); 9] = [
    (Attack::TinyFrames, None, 2),
    (Attack::TinyFrames, Some("nobody"), 2),
    (Attack::EmptyBlocks, None, 4),
    (Attack::EmptyBlocks, Some("nobody"), 4),
    (Attack::StalledSends, None, 2),
    (Attack::StalledSends, Some("nobody"), 2),
    (Attack::HttpSilence, None, 300),
    (Attack::HttpRequests, Some("unknown"), 50),
    (Attack::HttpRequests, Some("nobody"), 100),
];

fn http2_frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = (payload.len() as u32).to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// Returns the HEADERS frame of a call, with literal fields.
fn http2_call(stream: u32, method: &str, client: &Client) -> Vec<u8> {
    let mut block = vec![0x83, 0x86];
    let path = [(":path", format!("{PATH_PREFIX}{method}"))];
    for (name, value) in path.iter().chain(&client.headers) {
        block.push(0);
        for text in [*name, value.as_str()] {
            assert!(text.len() < 127);
            block.push(text.len() as u8);
            block.extend(text.as_bytes());
        }
    }
    http2_frame(1, 4, stream, &block)
}

async fn tiny_frames(to: SocketAddr, client: &Client, is_user: bool) -> Option<()> {
    let (mut read, mut write) = connect_as_attacker(to).await.ok()?.into_split();
    let mut start = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    start.extend(http2_frame(4, 0, 0, &[]));
    // The last call waits for its turn to receive 15 MiB, or for the failed logins before it.
    let (small, large) = ([0; 5], [0, 0, 0xf0, 0, 0]);
    let calls = if is_user {
        vec![("SendMessage", large); 2]
    } else {
        [vec![("Heartbeat", small); 3000], vec![("Telemetry", large)]].concat()
    };
    let last = 2 * calls.len() as u32 - 1;
    for (stream, (method, prefix)) in (1..).step_by(2).zip(calls) {
        start.extend(http2_call(stream, method, client));
        start.extend(http2_frame(0, 0, stream, &prefix));
    }
    let pair = [
        http2_frame(0, 0, last, &[0]),
        http2_frame(0xfe, 0, 0, &[0; 16_000]),
    ];
    let (pairs, mut ignored) = (pair.concat().repeat(16), sink());
    let writing = async {
        write.write_all(&start).await.ok()?;
        loop {
            write.write_all(&pairs).await.ok()?;
        }
    };
    tokio::select! {
        failed = writing => failed,
        _ = copy(&mut read, &mut ignored) => None,
    }
}

async fn empty_blocks(client: &Client) -> Option<()> {
    let mut message = message("victim", "m", |system| {
        system.set_body_encoding(Encoding::Gzip)
    });
    // Five bytes hold four empty blocks with fixed codes (RFC 1951, section 3.2.6).
    let blocks = [0x02, 0x08, 0x20, 0x80, 0x00].repeat(MIB / 10);
    let header = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 0xff];
    message.body = [&header[..], &blocks, &[3, 0], &[0; 8]].concat().into();
    let messages = vec![message];
    let bytes = framed(&SendMessageRequest { messages }.encode_to_vec());
    loop {
        client
            .open("SendMessage", stream::iter([bytes.clone()]))
            .await?;
    }
}

/// Requests the metrics, and returns the response.
async fn scrape(mut stream: TcpStream, user: &str) -> Option<String> {
    let login = STANDARD.encode(format!("{user}:{}", password(user)));
    let request = format!("GET /metrics HTTP/1.0\r\nAuthorization: Basic {login}\r\n\r\n");
    stream.write_all(request.as_bytes()).await.ok()?;
    let mut text = String::new();
    stream.read_to_string(&mut text).await.ok()?;
    Some(text)
}

/// Runs one connection of an attack until the server closes it.
async fn misbehave(attack: Attack, user: Option<&str>, to: SocketAddr) -> Option<()> {
    let mut stream = connect_as_attacker(to).await.ok()?;
    let client = async |stream| {
        let client = Client::over(stream, "attacker").await?;
        Some(match user {
            Some(user) => client.signed(user, &password(user)),
            None => client,
        })
    };
    match attack {
        Attack::HttpSilence => stream.read_u8().await.ok().map(drop),
        Attack::HttpRequests => scrape(stream, user?).await.map(drop),
        Attack::TinyFrames => tiny_frames(to, &client(stream).await?, user.is_some()).await,
        Attack::EmptyBlocks => empty_blocks(&client(stream).await?).await,
        Attack::StalledSends => {
            let (client, count) = (client(stream).await?, AtomicUsize::new(0));
            grpc::misbehave(client, 200, grpc::Call::Stalled, &count).await;
            None
        }
    }
}

/// Sends a small and a large message over each protocol, and reads the metrics.
async fn behave(cluster: &Cluster, at: usize) {
    let remoting = connect(&identity("ann"), cluster.address(at)).await;
    let remoting = remoting.with_timeout(CLIENT_TIMEOUT);
    let grpc = Client::try_connect(address(cluster, at), "c")
        .await
        .unwrap();
    // The sends of a Rust client are not deduplicated.
    let grpc = grpc
        .signed("ann", &password("ann"))
        .with("x-mq-language", "RUST");
    for bytes in [2 * MIB, 100] {
        let mut message = message("victim", "m", |_| {});
        message.body = vec![1; bytes].into();
        let sent = timeout(CLIENT_TIMEOUT, grpc.try_send(&message)).await;
        assert_eq!(sent.expect("a gRPC send").status, Some(Status::ok()));
        let send = named("victim").request(310).with_body(message.body);
        remoting.call(send).await.unwrap();
    }
    let stream = TcpStream::connect(web(cluster, at)).await.unwrap();
    // The request of a distant client does not arrive together with its connection.
    sleep(Duration::from_millis(200)).await;
    let metrics = timeout(CLIENT_TIMEOUT, scrape(stream, "root")).await;
    let metrics = metrics.ok().flatten().unwrap_or_default();
    assert!(metrics.starts_with("HTTP/1.0 200"), "/metrics: {metrics}");
}

/// Runs an attack on the leader and on a follower. Returns the number of connections that ended.
async fn withstand(cluster: &Cluster, number: usize) -> usize {
    let (attack, user, connections) = ATTACKS[number];
    let targets = [cluster.leader().await, cluster.followers().await[0]];
    let (ended, mut attackers) = (Arc::new(AtomicUsize::new(0)), JoinSet::new());
    for at in targets.repeat(connections) {
        let to = match attack {
            Attack::HttpSilence | Attack::HttpRequests => web(cluster, at),
            _ => address(cluster, at),
        };
        let ended = ended.clone();
        let repeat = async move {
            loop {
                misbehave(attack, user, to).await;
                ended.fetch_add(1, Relaxed);
                sleep(Duration::from_millis(20)).await;
            }
        };
        attackers.spawn_on(repeat, ATTACKER.handle());
    }
    let end = Instant::now() + ATTACK_TIME;
    while Instant::now() < end {
        tokio::join!(behave(cluster, targets[0]), behave(cluster, targets[1]));
    }
    assert!(attackers.try_join_next().is_none(), "an attacker panicked");
    attackers.shutdown().await;
    ended.load(Relaxed)
}

/// `ATTACKS=3,4` selects attacks by their index.
#[tokio::test]
#[ignore]
async fn a_hostile_client_without_rights_does_not_harm_users() {
    let mut setup = Setup::default().with_memory_gib(1);
    if is_debug_server() {
        setup = setup.with_slow_elections();
    }
    let cluster = secured(setup).await;
    cluster.create_topic("victim", 1).await;
    let root = cluster.connect_leader().await;
    add_user(&root, "ann", Some("victim")).await;
    add_user(&root, "nobody", None).await;
    for at in 0..3 {
        Client::connect(address(&cluster, at), "c").await;
    }
    let terms_before = terms(&cluster).await;
    for number in (0..ATTACKS.len()).filter(|number| super::is_selected(*number)) {
        let (begun, (attack, user, connections)) = (Instant::now(), ATTACKS[number]);
        print!("{attack:?} as {user:?}: ");
        let ended = withstand(&cluster, number).await;
        let peak = (0..3).map(|at| cluster.peak_resident(at)).max().unwrap();
        println!("{ended} connections ended, peak {} MiB", peak >> 20);
        assert!(peak <= RESIDENT_MAX);
        assert!(attack != Attack::TinyFrames || peak <= TINY_FRAMES_RESIDENT_MAX);
        assert_eq!(terms(&cluster).await, terms_before, "an election");
        if user == Some("unknown") {
            let seconds = begun.elapsed().as_secs() as usize + 1;
            let budget = 20 + seconds * (10 + connections / 2);
            assert!(ended <= 2 * budget, "too many guesses");
        }
    }
}

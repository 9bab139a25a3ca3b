//! Attacks on the write stream that all clients of a node share, with the default Raft timers.

use bytes::Bytes;
use quorumlog_protocol::codes::request;

use super::*;

/// A send that takes longer has waited for the attacker.
const LATENCY_MAX: Duration = Duration::from_millis(800);

/// A batch of 3.6 MiB with 32,000 messages. The last message is invalid, because it has no body.
static INVALID_BATCH: LazyLock<Bytes> = LazyLock::new(|| {
    let item = |body: &'static str| {
        let mut message = wire::Message::new("big", 0, "", body);
        // Short properties take the longest to check.
        while wire::batch_body(std::slice::from_ref(&message)).len() < 116 {
            message.properties.push(("a".into(), "b".into()));
        }
        wire::batch_body(&[message])
    };
    [item("x").repeat(31_999), item("").to_vec()]
        .concat()
        .into()
});

/// One connection that pipelines writes.
struct Flood {
    name: &'static str,
    in_flight: usize,
    request: fn(usize) -> Frame,
    /// Whether the attacker also runs [`stall`].
    stalls: bool,
}

const FLOODS: [Flood; 3] = [
    Flood {
        name: "invalid-batches",
        in_flight: 4,
        request: |_| named("big").request(320).with_body(INVALID_BATCH.clone()),
        stalls: false,
    },
    Flood {
        name: "small-writes",
        in_flight: 66_000,
        request: commit,
        stalls: true,
    },
    Flood {
        name: "large-commands",
        in_flight: 17 * 16,
        request: |number| commit(number).with_body(vec![0; MIB / 16]),
        stalls: true,
    },
];

fn commit(number: usize) -> Frame {
    let request = Frame::request(request::UPDATE_CONSUMER_OFFSET)
        .with("consumerGroup", "big")
        .with("topic", "big");
    request.with("queueId", 0).with("commitOffset", number)
}

/// Repeatedly sends the message at `position` back, pulls 3 MiB, and does not read the socket.
async fn stall(to: SocketAddr, position: i64) -> std::io::Result<()> {
    let subject = Subject {
        position,
        ..named("big")
    };
    // The kernel's buffers can hold the response to one pull.
    let frames = [36, 36, 36, 11, 11].map(|code| subject.request(code).encode(HeaderKind::Json));
    loop {
        let mut stream = connect_as_attacker(to).await?;
        stream.write_all(&frames.concat()).await?;
        sleep(Duration::from_millis(2500)).await;
    }
}

/// Sends synchronously for `time`, and returns the sends per second. Adds errors to `failures`.
async fn rate(producer: &wire::Connection, time: Duration, failures: &mut Vec<String>) -> f64 {
    let (begun, mut sends) = (Instant::now(), 0.0);
    while begun.elapsed() < time {
        let sent = Instant::now();
        match producer.call(named("victim").request(310)).await {
            Ok(_) if sent.elapsed() > LATENCY_MAX => {
                failures.push(format!("a send took {:?}", sent.elapsed()))
            }
            Ok(_) => sends += 1.0,
            Err(error) => failures.push(format!("a send failed: {error}")),
        }
    }
    sends / begun.elapsed().as_secs_f64()
}

/// Attacks a node with `role` beside a producer at the same node, and returns the failures.
async fn withstand_flood(flood: &Flood, role: &str, time: Duration) -> Vec<String> {
    let cluster = Setup::default().start("victim", 1).await;
    cluster.create_topic("big", 1).await;
    let at = match role {
        "leader" => cluster.leader().await,
        _ => cluster.followers().await[0],
    };
    let producer = cluster
        .connect(at)
        .await
        .with_timeout(Duration::from_secs(3));
    for request in [
        named("big").request(200),
        named("big").request(310).with_body(vec![0; 3 * MIB]),
    ] {
        producer.call(request).await.unwrap();
    }
    let small = producer.call(named("victim").request(310)).await.unwrap();
    let position = i64::from_str_radix(&small.ext["msgId"][16..], 16).unwrap();
    let mut failures = Vec::new();
    let alone = rate(&producer, time / 3, &mut failures).await;

    let (terms_before, mut attackers) = (terms(&cluster).await, JoinSet::new());
    let (to, progress) = (cluster.address(at), Arc::new(Progress::default()));
    if flood.stalls {
        attackers.spawn_on(stall(to, position), ATTACKER.handle());
    }
    let attack = Attack {
        key: "",
        limit: None,
        connections: 1,
        manner: Manner::Pipelines(flood.in_flight),
        request: flood.request,
    };
    let counted = progress.clone();
    attackers.spawn_on(
        async move { misbehave(&attack, to, &counted).await },
        ATTACKER.handle(),
    );
    let beside = rate(&producer, time, &mut failures).await;
    failures.truncate(3);
    if let Some(ended) = attackers.try_join_next() {
        failures.push(format!("the attack ended early: {ended:?}"));
    }
    attackers.shutdown().await;
    let terms_after = terms(&cluster).await;
    if terms_after != terms_before {
        failures.push(format!("an election: {terms_before:?} to {terms_after:?}"));
    }
    println!(
        "{:<15} {role:<8} {alone:>5.0} sends/s alone, {beside:>5.0} beside {} requests {:?}",
        flood.name,
        progress.requests.load(Relaxed),
        progress.remarks.lock()
    );
    failures
}

/// `ATTACK_SECONDS` sets the duration of each attack, and `TEST_SERVER` the program.
#[tokio::test(flavor = "multi_thread")]
#[ignore]
async fn a_hostile_client_does_not_stall_the_write_stream() {
    let seconds = std::env::var("ATTACK_SECONDS").map_or(3, |text| text.parse().unwrap());
    let mut failures = Vec::new();
    for flood in &FLOODS {
        for role in ["leader", "follower"] {
            for failure in withstand_flood(flood, role, Duration::from_secs(seconds)).await {
                failures.push(format!("{} at the {role}: {failure}", flood.name));
            }
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}

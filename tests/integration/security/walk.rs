//! Sends every request to every port of the leader and of a follower, as three untrusted callers.
//!
//! The walk needs no list of endpoints. It tries every code, and expects a rejection unless the
//! code is listed here. An endpoint with too weak a rule therefore fails the test.

pub mod grpc;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::panic::AssertUnwindSafe;

use futures_util::{StreamExt, stream};
use quorumlog_chaos::requests::Subject;
use quorumlog_chaos::requests::peer_handshake::{self, Answer, Hello};
use quorumlog_drills::wire::Identity;
use quorumlog_protocol::codes::request::{self, ALL};

use super::fixture::*;
use crate::common::prelude::*;

/// The name of everything that the callers must neither see nor change.
const FOREIGN: &str = "classified";
const CONTENT: &str = "content-of-a-foreign-message";
const UNSUPPORTED: i32 = 3;
/// The request that every user may send: the addresses of the brokers.
const CLUSTER_INFO: i32 = 106;
/// The requests that a user may send for its own topic and group.
const OF_CLIENTS: [i32; 35] = [
    10,
    11,
    12,
    14,
    15,
    29,
    30,
    31,
    32,
    33,
    34,
    35,
    36,
    37,
    38,
    41,
    42,
    46,
    105,
    309,
    310,
    320,
    343,
    351,
    352,
    361,
    370,
    400,
    200_050,
    200_051,
    200_052,
    200_053,
    200_054,
    200_151,
    CLUSTER_INFO,
];
/// The requests that name only a topic, and those that name only a group.
const OF_TOPIC: [i32; 12] = [10, 12, 29, 30, 31, 32, 46, 105, 310, 320, 351, 370];
const OF_GROUP: [i32; 4] = [35, 38, 343, 352];
/// The requests that name a message by its position or by a handle.
const BY_POSITION: [i32; 5] = [33, 36, 37, 309, 370];
const PAGES: [&str; 21] = [
    "/",
    "/page.js",
    "/overview.js",
    "/tables.js",
    "/messages.js",
    "/charts.js",
    "/metrics",
    "/status.json",
    "/page/now",
    "/page/topics",
    "/page/groups",
    "/page/messages?q=k&topic=classified",
    "/page/cluster",
    "/page/topic?topic=classified",
    "/page/queue?topic=classified&queue=0",
    "/page/queue?topic=classified&queue=all",
    "/page/matches?topic=classified&key=k",
    "/page/tracking?topic=classified&id=0",
    "/page/group?group=classified",
    "/page/drill",
    "/no-such-path",
];

fn codes() -> Vec<i32> {
    let unknown = [-1, 0, 1, 9999, i32::MAX];
    ALL.iter().map(|(code, _)| *code).chain(unknown).collect()
}

/// Sends every request about `subject`, and returns the response to each code.
async fn walk(identity: &Identity, to: SocketAddr, subject: &Subject) -> Vec<(i32, Frame)> {
    walk_with(8, identity, to, subject).await
}

async fn walk_with(
    connections: usize,
    identity: &Identity,
    to: SocketAddr,
    subject: &Subject,
) -> Vec<(i32, Frame)> {
    let ask = async |code| {
        let response = connect(identity, to)
            .await
            .request(subject.request(code))
            .await;
        (
            code,
            response.unwrap_or_else(|error| panic!("{code} at {to}: {error}")),
        )
    };
    let requests = stream::iter(codes()).map(ask);
    requests.buffered(connections).collect().await
}

/// Creates the foreign topic with a message, an open transaction and a timer, and returns the
/// subjects that point at each of them. `root` stays registered as a client of the foreign group.
async fn plant(cluster: &Cluster, root: &Connection) -> Vec<Subject> {
    for name in [FOREIGN, "own"] {
        cluster.create_topic(name, 1).await;
        root.call(named(name).request(200)).await.unwrap();
    }
    let mut subjects = Vec::new();
    for property in [
        ("TAGS", "A"),
        ("TRAN_MSG", "true"),
        ("TIMER_DELAY_SEC", "3600"),
    ] {
        let properties = [property, ("PGROUP", FOREIGN), ("KEYS", "k")];
        let mut subject = Subject {
            properties: properties
                .map(|(name, value)| (name.into(), value.into()))
                .into(),
            user: "root".into(),
            key: "k".into(),
            ..named(FOREIGN)
        };
        let sent = call_ok(root, subject.request(310).with_body(CONTENT)).await;
        subject.position = i64::from_str_radix(&sent.ext["msgId"][16..], 16).unwrap();
        subject.handle = sent.ext.get("recallHandle").cloned().unwrap_or_default();
        subject.properties.clear();
        subjects.push(subject);
    }
    for code in [34, 41] {
        root.call(named(FOREIGN).request(code)).await.unwrap();
    }
    subjects
}

/// Returns what the Super user sees of the foreign resources and of the cluster's settings.
async fn foreign_state(root: &Connection, subjects: &[Subject]) -> Vec<String> {
    let mut seen = Vec::new();
    for code in [14, 26, 30, 38, 351, 352, 402, 3005, 3010] {
        let response = root.request(named(FOREIGN).request(code)).await.unwrap();
        seen.push(format!(
            "{code}: {} {}",
            response.code,
            String::from_utf8_lossy(&response.body)
        ));
        seen.extend(response.ext.get("offset").cloned());
    }
    let lock = Subject {
        client: "another".into(),
        ..subjects[0].clone()
    };
    seen.push(text_of(&root.request(lock.request(41)).await.unwrap()));
    seen
}

/// Checks that only the codes in `permitted` pass, and that nothing foreign is revealed.
fn check(who: &str, subject: &Subject, responses: &[(i32, Frame)], permitted: &[i32]) {
    let is_named = [&subject.topic, &subject.group]
        .iter()
        .any(|name| name.contains(FOREIGN));
    for (code, response) in responses {
        let (text, is_rejected) = (text_of(response), response.code == NO_PERMISSION);
        let context = format!(
            "{who}, request {code}, {subject:?}: {} {text}",
            response.code
        );
        assert!(
            is_rejected || response.code == UNSUPPORTED || permitted.contains(code),
            "{context}"
        );
        assert!(!text.contains(CONTENT), "{context}");
        assert!(
            !text.contains(FOREIGN) || (is_rejected && is_named),
            "{context}"
        );
    }
}

async fn walk_port(to: SocketAddr, subjects: &[Subject]) {
    walk_as_strangers(to, subjects).await;
    let about = |topic: &str, group: &str, message: usize| Subject {
        topic: topic.into(),
        group: group.into(),
        client: "own".into(),
        ..subjects[message].clone()
    };
    for subject in [
        about(FOREIGN, FOREIGN, 0),
        about("", "", 0),
        about("own", "own", 0),
    ] {
        // Leaving no group is harmless.
        let permitted = [
            CLUSTER_INFO,
            if subject.group.is_empty() {
                35
            } else {
                CLUSTER_INFO
            },
        ];
        check(
            "nobody",
            &subject,
            &walk(&identity("nobody"), to, &subject).await,
            &permitted,
        );
    }
    let retry = format!("%RETRY%own+{FOREIGN}");
    for (subject, permitted) in [
        (about(FOREIGN, FOREIGN, 0), &[][..]),
        (about("", "", 0), &[35]),
        (about("own", FOREIGN, 0), &OF_TOPIC),
        (about(FOREIGN, "own", 0), &OF_GROUP),
        (about(&retry, "own", 0), &OF_GROUP),
        (about("rmq_sys_wheel_timer", "own", 2), &OF_GROUP),
        (about("own", "own", 0), &OF_CLIENTS),
        (about("own", "own", 1), &OF_CLIENTS),
        (about("own", "own", 2), &OF_CLIENTS),
    ] {
        let responses = walk(&identity("tenant"), to, &subject).await;
        check(
            "tenant",
            &subject,
            &responses,
            &[permitted, &BY_POSITION, &[CLUSTER_INFO]].concat(),
        );
        for (code, response) in responses.iter().filter(|row| BY_POSITION.contains(&row.0)) {
            assert_ne!(response.code, 0, "request {code} about {subject:?}");
        }
    }
}

async fn walk_as_strangers(to: SocketAddr, subjects: &[Subject]) {
    for stranger in [
        Identity::default(),
        login("root", "guess"),
        login("unknown", ""),
    ] {
        // Failed logins are delayed, so they all wait together.
        for (code, response) in walk_with(codes().len(), &stranger, to, &subjects[0]).await {
            assert_eq!(response.code, NO_PERMISSION, "a stranger, request {code}");
            assert!(
                response.remark_text().starts_with("authentication failed")
                    && response.body.is_empty()
            );
        }
    }
}

async fn walk_http_and_peer_port(cluster: &Cluster, at: usize) {
    for path in PAGES {
        for (user, status) in [
            (None, 401),
            (Some("unknown"), 401),
            (Some("nobody"), 403),
            (Some("tenant"), 403),
        ] {
            let (found, text) = http(web(cluster, at), path, user).await;
            assert!(
                found == status && !text.contains(FOREIGN),
                "{path} {user:?}: {text}"
            );
        }
    }
    // The right to see the cluster does not include its topics and groups.
    for path in PAGES {
        let (status, text) = http(web(cluster, at), path, Some("observer")).await;
        let is_denied = path.contains(FOREIGN) || ["/page/topics", "/page/groups"].contains(&path);
        assert_eq!(status == 403, is_denied, "{path}: {text}");
        // A refusal repeats the requested name, and the metrics are labelled by topic and group.
        let may_name = is_denied || path == "/metrics";
        assert!(may_name || !text.contains(FOREIGN), "{path}: {text}");
        assert!(!text.contains(CONTENT), "{path}: {text}");
    }
    let browsed = http(
        web(cluster, at),
        "/page/queue?topic=classified",
        Some("root"),
    )
    .await;
    assert!(browsed.1.contains(CONTENT), "{browsed:?}");
    assert!(
        http(web(cluster, at), "/page/topics", Some("root"))
            .await
            .1
            .contains(FOREIGN)
    );
    assert!(
        http(web(cluster, at), "/readyz", None)
            .await
            .1
            .ends_with("\r\n\r\nok\n")
    );
    let hello = Hello {
        version: peer_handshake::VERSION,
        group: BROKER,
        from: (at as u8 + 1) % 3 + 1,
        to: at as u8 + 1,
    };
    assert_eq!(
        peer_handshake::call(cluster[at].peer, &hello.frame())
            .await
            .0,
        Answer::Closed
    );
}

#[apply(simulated)]
#[ignore = "calls every endpoint as several users"]
async fn nothing_outside_a_grant_is_read_or_changed() {
    let cluster = secured(Setup::default().with("recallMessageEnable", "true")).await;
    let (leader, follower) = (cluster.leader().await, cluster.followers().await[0]);
    let root = cluster.connect(leader).await;
    add_user(&root, "nobody", None).await;
    add_user(&root, "tenant", Some("own")).await;
    let subjects = plant(&cluster, &root).await;
    let before = foreign_state(&root, &subjects).await;
    for at in [leader, follower] {
        // The broker port, the VIP port, the write front and the name server.
        for distance in [0, -2, 1, 3] {
            walk_port(port(&cluster, at, distance), &subjects).await;
            assert_eq!(foreign_state(&root, &subjects).await, before);
            // Renew the lock.
            root.call(named(FOREIGN).request(41)).await.unwrap();
        }
        grpc::walk_port(&cluster, at, &subjects).await;
        assert_eq!(foreign_state(&root, &subjects).await, before);
    }

    // The requests are valid: the tenant can use its grant, and the same positions work for root.
    let own = walk(
        &identity("tenant"),
        cluster.address(follower),
        &named("own"),
    )
    .await;
    let served = BTreeSet::from_iter(
        own.iter()
            .filter(|row| row.1.code != NO_PERMISSION)
            .map(|row| row.0),
    );
    assert!(
        OF_CLIENTS
            .iter()
            .all(|code| served.contains(code) || BY_POSITION.contains(code)),
        "{served:?}"
    );
    for (code, message) in [(33, 0), (36, 0), (37, 1), (370, 2)] {
        root.call(subjects[message].request(code)).await.unwrap();
    }
}

#[tokio::test]
#[ignore]
async fn the_http_port_and_the_peer_port_reveal_nothing_outside_a_grant() {
    let setup = Setup::default().with("recallMessageEnable", "true");
    let cluster = secured(setup.with_slow_elections()).await;
    let (leader, follower) = (cluster.leader().await, cluster.followers().await[0]);
    let root = cluster.connect(leader).await;
    for (user, own) in [
        ("nobody", None),
        ("tenant", Some("own")),
        ("observer", None),
    ] {
        add_user(&root, user, own).await;
    }
    let entry = json!({"resource": "Cluster:*", "actions": ["Get"], "decision": "Allow"});
    let policies = json!({"policies": [{"entries": [entry]}]}).to_string();
    let allow = Frame::request(request::AUTH_CREATE_ACL).with("subject", "User:observer");
    root.call(allow.with_body(policies)).await.unwrap();
    let subjects = plant(&cluster, &root).await;
    let before = foreign_state(&root, &subjects).await;
    for at in [leader, follower] {
        walk_http_and_peer_port(&cluster, at).await;
        assert_eq!(foreign_state(&root, &subjects).await, before);
    }
}

/// The whitelist removes the rule of one endpoint.
#[apply(simulated)]
async fn the_walk_detects_an_endpoint_without_a_rule() {
    let cluster = secured(Setup::single().with("authorizationWhitelist", "30")).await;
    add_user(&cluster.connect(0).await, "nobody", None).await;
    let subject = named(FOREIGN);
    let responses = walk(&identity("nobody"), cluster.address(0), &subject).await;
    check("nobody", &subject, &responses, &[CLUSTER_INFO, 30]);
    assert!(
        std::panic::catch_unwind(AssertUnwindSafe(|| check(
            "nobody",
            &subject,
            &responses,
            &[CLUSTER_INFO]
        )))
        .is_err()
    );
}

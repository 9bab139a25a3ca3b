//! Plants secrets, and searches everything that a node emits for them.

use quorumlog_chaos::requests::Subject;
use quorumlog_protocol::codes::request::{self, ALL};

use super::fixture::*;
use super::tls::{Authority, ECDSA};
use crate::common::prelude::*;

/// The text that every secret contains, and its Base64 forms at the three alignments.
const MARKS: [&str; 4] = ["planted", "cGxhbnRlZ", "BsYW50ZW", "wbGFudGVk"];

/// Returns requests that carry a password in valid and invalid ways.
fn with_passwords() -> Vec<Frame> {
    let bodies = [
        r#"{"password":"planted-1"}"#,
        r#"{"password":"planted-and-strong"}"#,
        r#"{"password":"planted-2","userType":"Wrong"}"#,
        r#"{"password":["planted-3"]}"#,
        r#"{"password":"planted-4""#,
        r#""planted-5""#,
    ];
    let user = |code, body| Frame::request(code).with("username", "bob").with_body(body);
    let mut all = Vec::from_iter(
        bodies
            .into_iter()
            .flat_map(|body| [user(3001, body), user(3002, body)]),
    );
    for key in [
        "initAuthenticationUser",
        "tls.server.keyPassword",
        "somePassword",
    ] {
        all.push(
            Frame::request(request::UPDATE_BROKER_CONFIG).with_body(format!("{key}=planted-6")),
        );
    }
    all
}

#[tokio::test]
#[ignore = "runs the executable"]
async fn no_secret_appears_in_any_output() {
    let mut cluster = prepare(Setup::default().with_slow_elections()).await;
    secure(&mut cluster);
    let dir = cluster.dir().to_owned();
    let key = Authority::new(&dir, ECDSA).issue("server", 2100);
    for at in 0..3 {
        for line in [
            r#"innerClientAuthenticationCredentials={"accessKey":"inner","secretKey":"planted-password-7"}"#,
            "tls.server.keyPassword=planted-8",
            "unknownPassword=planted-9",
            &format!("tls.server.certPath={}/server.pem", dir.display()),
            &format!("tls.server.keyPath={}/server.key", dir.display()),
            &format!("auditLogFile={}/audit{at}.log", dir.display()),
        ] {
            cluster.configure(at, line);
        }
    }
    cluster.restart_dead().await;
    let follower = cluster.followers().await[0];
    let mut outputs = responses(&cluster, follower).await;
    let bundle = format!("bundle -c n{follower}.conf --log n{follower}.log");
    for words in ["config check n0.conf", "doctor -c n0.conf", &bundle] {
        outputs.push(run(&dir, words).1);
    }
    cluster.kill(&[0, 1, 2]);
    outputs.push(run(&dir, "log dump n0").1);
    outputs.push(run(&dir, "log dump n0 --messages").1);
    let files = (0..3).flat_map(|at| [format!("n{at}.log"), format!("audit{at}.log")]);
    for file in files.chain(["quorumlog-bundle.tar".into()]) {
        outputs.push(String::from_utf8_lossy(&std::fs::read(dir.join(file)).unwrap()).into());
    }
    let all = outputs.join("\n");
    let key_line = key.lines().nth(2).unwrap();
    for line in all.lines() {
        assert!(
            !MARKS
                .iter()
                .chain([&key_line])
                .any(|mark| line.contains(mark)),
            "{line}"
        );
    }
    // The outputs are the ones that could have held a secret.
    for expected in [
        "change user ann",
        "quorumlog-bundle/metrics.txt",
        "quorumlog-bundle/status.json",
        "initAuthenticationUser",
        r#""username":"inner""#,
    ] {
        assert!(all.contains(expected), "{expected}");
    }
    let audit = std::fs::read_to_string(dir.join(format!("audit{follower}.log"))).unwrap();
    for expected in ["AUTH_CREATE_USER", "username=ann", "unknown user"] {
        assert!(audit.contains(expected), "{expected}: {audit}");
    }
}

/// Returns the responses of a node to every request code and every page.
async fn responses(cluster: &Cluster, follower: usize) -> Vec<String> {
    let mut outputs = Vec::new();
    let root = cluster.connect(follower).await;
    add_user(&root, "ann", Some("own")).await;
    let swapped = login(&password("ann"), "ann");
    let stranger = connect(&swapped, cluster.address(follower)).await;
    outputs.push(text_of(
        &stranger
            .request(Frame::request(request::GET_BROKER_CLUSTER_INFO))
            .await
            .unwrap(),
    ));
    for request in with_passwords() {
        outputs.push(text_of(&root.request(request).await.unwrap()));
    }
    let subject = Subject {
        user: "root".into(),
        ..named("own")
    };
    for to in [cluster.address(follower), cluster.name_server(follower)] {
        let root = connect(&identity("root"), to).await;
        // These requests would change root or the leader.
        for (code, _) in ALL
            .iter()
            .filter(|(code, _)| ![3002, 3003, 1002].contains(code))
        {
            outputs.push(text_of(
                &root.request(subject.request(*code)).await.unwrap(),
            ));
        }
    }
    for path in [
        "/metrics",
        "/status.json",
        "/page/now",
        "/page/cluster",
        "/page/topics",
        "/page/groups",
    ] {
        let (status, text) = http(web(cluster, follower), path, Some("root")).await;
        assert_eq!(status, 200, "{path}");
        outputs.push(text);
    }
    outputs
}

//! A cluster with authentication, and the clients of the security tests.
//!
//! The harness connects as the Super user on the test's thread, so tests that use [`secured`] are
//! simulated or have a single-threaded runtime.

use std::ffi::OsStr;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use quorumlog_chaos::requests::Subject;
use quorumlog_drills::wire::{Identity, Signer};
use quorumlog_protocol::codes::request;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::common::grpc;
use crate::common::prelude::*;

pub const TIMEOUT: Duration = Duration::from_secs(20);
pub const NO_PERMISSION: i32 = 16;

/// Returns the password of a user. Every secret of these tests contains "planted".
pub fn password(user: &str) -> String {
    format!("planted-password-of-{user}")
}

pub fn identity(user: &str) -> Identity {
    login(user, &password(user))
}

pub fn login(user: &str, password: &str) -> Identity {
    Identity {
        signer: Some(Signer::new(user, password.as_bytes())),
        tls: None,
    }
}

pub async fn connect(identity: &Identity, to: SocketAddr) -> Connection {
    Connection::open_as(identity, to, TIMEOUT).await.unwrap()
}

/// Writes the files of a cluster whose nodes have a gRPC port and the HTTP port [`web`].
pub async fn prepare(setup: Setup) -> Cluster {
    let mut cluster = grpc::prepare(setup).await;
    for at in 0..cluster.len() {
        let line = format!("metricsPromExporterPort={}", web(&cluster, at).port());
        cluster.configure(at, &line);
    }
    cluster
}

/// Adds the cluster secret, authentication, authorization and the Super user `root`.
pub fn secure(cluster: &mut Cluster) {
    let file = secret_file(cluster);
    std::fs::write(&file, "planted-cluster-secret-0123456789abcdef\n").unwrap();
    let root = json!({"username": "root", "password": password("root")});
    cluster.configure_all(&format!("clusterSecretFile={}", file.display()));
    cluster.configure_all("authenticationEnabled=true");
    cluster.configure_all("authorizationEnabled=true");
    cluster.configure_all(&format!("initAuthenticationUser={root}"));
    Identity::set_for_thread(identity("root"));
}

/// Starts a cluster with [`secure`] settings.
pub async fn secured(setup: Setup) -> Cluster {
    let mut cluster = prepare(setup).await;
    secure(&mut cluster);
    cluster.restart_dead().await;
    cluster
}

pub fn secret_file(cluster: &Cluster) -> PathBuf {
    cluster.dir().join("cluster.secret")
}

/// Returns the address of the port that is `distance` from a node's broker port.
pub fn port(cluster: &Cluster, at: usize, distance: i16) -> SocketAddr {
    let address = cluster.address(at);
    SocketAddr::new(address.ip(), address.port().wrapping_add_signed(distance))
}

pub fn web(cluster: &Cluster, at: usize) -> SocketAddr {
    port(cluster, at, 5)
}

/// Returns the subject in which the topic, the group and the client id are `name`.
pub fn named(name: &str) -> Subject {
    Subject {
        broker: BROKER.into(),
        topic: name.into(),
        group: name.into(),
        client: name.into(),
        ..Subject::default()
    }
}

/// Creates a user that may send and consume the topic `own` with the group `own`, if it is given.
pub async fn add_user(root: &Connection, user: &str, own: Option<&str>) {
    let body = json!({"password": password(user)}).to_string();
    let create = Frame::request(request::AUTH_CREATE_USER)
        .with("username", user)
        .with_body(body);
    root.call(create).await.unwrap();
    let Some(own) = own else { return };
    let entry = |kind| {
        let resource = format!("{kind}:{own}");
        json!({"resource": resource, "actions": ["Pub", "Sub"], "decision": "Allow"})
    };
    let body = json!({"policies": [{"entries": [entry("Topic"), entry("Group")]}]});
    let allow = Frame::request(request::AUTH_CREATE_ACL).with("subject", format!("User:{user}"));
    root.call(allow.with_body(body.to_string())).await.unwrap();
}

/// Returns everything in a response as text.
pub fn text_of(response: &Frame) -> String {
    let body = String::from_utf8_lossy(&response.body);
    format!("{} {:?} {body}", response.remark_text(), response.ext)
}

/// Requests a path without TLS, and returns the status and the whole response.
pub async fn http(to: SocketAddr, path: &str, user: Option<&str>) -> (u16, String) {
    http_over(TcpStream::connect(to).await.unwrap(), path, user).await
}

pub async fn http_over(
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    path: &str,
    user: Option<&str>,
) -> (u16, String) {
    let basic = |user| STANDARD.encode(format!("{user}:{}", password(user)));
    let login = user.map(|user| format!("Authorization: Basic {}\r\n", basic(user)));
    let request = format!("GET {path} HTTP/1.0\r\n{}\r\n", login.unwrap_or_default());
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).await.unwrap();
    (text[9..12].parse().unwrap(), text)
}

/// Runs a `quorumlog` command in `dir`. Returns whether it succeeded, and all of its output.
pub fn run(dir: &Path, words: &str) -> (bool, String) {
    run_with(dir, words, [("", ""); 0])
}

pub fn run_with(
    dir: &Path,
    words: &str,
    variables: impl IntoIterator<Item = (&'static str, impl AsRef<OsStr>)>,
) -> (bool, String) {
    let output = cli(words).current_dir(dir).envs(variables).finish();
    (output.succeeded(), output.to_string())
}

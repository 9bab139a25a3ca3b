//! Runs the commands of `docs/guides/security.md`. The three machines are loopback addresses, each
//! with a directory in place of `/etc/quorumlog`.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::process::Command;

use quorumlog_config::{ClientConfig, Config, NameServerConfig, TlsMode};
use quorumlog_drills::wire::{Identity, Signer};

use super::fixture::{prepare, run};
use crate::common::prelude::*;

/// Replaces the commands that need other machines. The test restarts the nodes itself.
const REMOTE: &str = r#"
scp() {
  local to=${!#}; mkdir -p "${to%:*}"
  cp "${@:1:$#-1}" "${to/:\/etc\/quorumlog/}"
}
ssh() { eval "${2//\/etc\/quorumlog/$PWD/$1}"; }
chown() { test -d "$3"; }
systemctl() { :; }
"#;

/// Returns the first code block in `language` after a heading.
pub fn block(heading: &str, language: &str) -> String {
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/guides/security.md");
    let page = fs::read_to_string(page).unwrap();
    let (_, section) = page.split_once(&format!("# {heading}\n")).expect(heading);
    let (_, code) = section.split_once(&format!("```{language}\n")).unwrap();
    code.split_once("```")
        .unwrap()
        .0
        .replace("10.0.0.", "127.0.0.")
}

/// Runs a script in the cluster's directory, and returns all of its output.
pub fn shell(cluster: &Cluster, script: &str) -> Result<String, Finished> {
    let programs = Path::new(PROGRAM).parent().unwrap();
    let script = format!(
        "exec 2>&1; PATH='{}':$PATH{REMOTE}{script}",
        programs.display()
    );
    Command::new("bash")
        .args(["-ec", &script])
        .current_dir(cluster.dir())
        .env("NAMESRV_ADDR", cluster.name_server(0).to_string())
        .finish()
        .into_result()
}

/// Starts a plain group, and runs the three commands, except for the restarts.
async fn prepared() -> Cluster {
    let mut cluster = prepare(Setup::default().with_slow_elections()).await;
    for at in 0..3 {
        cluster.configure(at, "bindAddress=0.0.0.0");
        cluster.configure(at, &format!("brokerIP1=127.0.0.{}", at + 1));
    }
    cluster.restart_dead().await;
    shell(&cluster, &block("Deploy securely", "sh")).unwrap();
    for at in 0..3 {
        let added = cluster
            .dir()
            .join(format!("root@127.0.0.{}/broker.conf", at + 1));
        cluster.configure(at, fs::read_to_string(added).unwrap().trim());
    }
    cluster
}

fn log_in(cluster: &Cluster) {
    let client = ClientConfig::load(&cluster.dir().join("secrets/client.conf")).unwrap();
    let admin = client.credentials.unwrap();
    Identity::set_for_thread(Identity {
        signer: Some(Signer::new(&admin.username, admin.password.expose())),
        tls: Some(quorumlog_client::tls::connector(&client.tls.unwrap()).unwrap()),
    });
}

fn create_user(cluster: &Cluster) {
    let output = shell(cluster, &block("Create a user for each application", "sh")).unwrap();
    assert!(output.contains("1 message read"), "{output}");
}

/// Returns a group that was secured as the page describes, with the user `shop`.
pub async fn deployed() -> Cluster {
    let mut cluster = prepared().await;
    for at in 0..3 {
        cluster.configure(at, block("Python with gRPC", "properties").trim());
        cluster.terminate(at).await;
        cluster.spawn(at);
    }
    log_in(&cluster);
    cluster.wait_serving().await;
    create_user(&cluster);
    cluster
}

#[track_caller]
fn assert_fails(cluster: &Cluster, script: &str, reason: &str) {
    let output = shell(cluster, script).unwrap_err();
    assert!(output.contains(reason), "{script}: {output}");
}

fn assert_is_closed(cluster: &Cluster) {
    let plain = "grep Key= shop.conf >f; quorumlog send orders x --client-config f";
    shell(cluster, plain).unwrap_err();
    let anonymous = "grep ^tls shop.conf >f; quorumlog send orders x --client-config f";
    assert_fails(cluster, anonymous, "authentication failed");
    assert_fails(
        cluster,
        "quorumlog user list --client-config shop.conf",
        "no permission",
    );
}

#[tokio::test]
#[ignore = "runs the executable"]
async fn three_commands_secure_a_group_and_a_renewal_adds_a_host() {
    let cluster = deployed().await;
    assert_is_closed(&cluster);
    let read = "quorumlog read orders --client-config shop.conf";
    assert_fails(&cluster, read, "Name another group with --group");
    let as_admin = "export QUORUMLOG_CLIENT_CONFIG=secrets/client.conf
        quorumlog acl allow shop Sub Group:TOOLS_CONSUMER
        echo 12345678 | quorumlog user create old --password-stdin --allow-weak-password";
    shell(&cluster, as_admin).unwrap();
    assert!(shell(&cluster, read).unwrap().contains("hello"));

    let at_new_host = format!(
        "{read} --namesrv 127.0.0.4:{}",
        cluster.name_server(0).port()
    );
    assert_fails(&cluster, &at_new_host, "quorumlog secure renew");
    shell(
        &cluster,
        &block("Renew the certificate or add a host", "sh"),
    )
    .unwrap();
    until("the host is valid", async || {
        shell(&cluster, &at_new_host).is_ok()
    })
    .await;
    shell(&cluster, read).unwrap();
}

#[tokio::test]
#[ignore = "runs the executable"]
async fn a_group_serves_at_every_stage() {
    async fn roll(cluster: &mut Cluster, lines: &str) {
        for at in 0..3 {
            lines
                .split_whitespace()
                .for_each(|line| cluster.configure(at, line));
            cluster.terminate(at).await;
            cluster.restart_dead().await;
            cluster.create_topic("probe", 1).await;
        }
    }
    let mut cluster = prepared().await;
    roll(
        &mut cluster,
        &block("Secure a group in stages", "properties"),
    )
    .await;
    roll(&mut cluster, "clusterSecretMode=").await;
    create_user(&cluster);
    log_in(&cluster);
    roll(&mut cluster, "tls.server.mode= authenticationEnabled=").await;
    assert_is_closed(&cluster);
}

#[tokio::test]
#[ignore = "runs OpenSSL"]
async fn the_default_certificate_of_openssl_fails_with_a_remedy_that_works() {
    let mut cluster = prepare(Setup::single()).await;
    let (dir, openssl) = (
        cluster.dir().display().to_string(),
        block("TLS for clients", "sh"),
    );
    shell(&cluster, openssl.split_once('\\').unwrap().0).unwrap();
    cluster.configure(0, &format!("tls.server.certPath={dir}/server.pem"));
    cluster.configure(0, &format!("tls.server.keyPath={dir}/server.key"));
    cluster.restart_dead().await;
    let client = "tls.enable=true\ntls.client.trustCertPath=server.pem";
    fs::write(cluster.dir().join("f"), client).unwrap();
    let list = "quorumlog topic list --client-config f";
    assert_fails(&cluster, list, "CA:FALSE");
    shell(&cluster, &openssl).unwrap();
    until("the certificate is valid", async || {
        shell(&cluster, list).is_ok()
    })
    .await;
}

#[test]
fn the_check_of_an_open_node_names_the_command_that_secures_it() {
    let dir = tempfile::tempdir().unwrap();
    let text = "brokerIP1=10.0.0.1\nclientWhitelist=0.0.0.0/0";
    fs::write(dir.path().join("open.conf"), text).unwrap();
    let (is_valid, output) = run(dir.path(), "config check open.conf");
    assert!(
        is_valid && output.contains("`quorumlog secure init`"),
        "{output}"
    );
}

#[test]
fn init_writes_private_files_and_a_failure_changes_nothing() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    assert!(run(dir, "secure init s 10.0.0.1 [::1] *.mq.example").0);
    for (mode, names) in [
        (0o700, ". node"),
        (
            0o600,
            "ca.key client.conf node/cluster.secret node/server.key node/admin.json",
        ),
        (0o644, "ca.pem node/server.pem"),
    ] {
        for name in names.split(' ') {
            assert_eq!(
                dir.join("s").join(name).metadata().unwrap().mode() & 0o777,
                mode,
                "{name}"
            );
        }
    }
    let (_, renewed) = run(dir, "secure renew s 10.0.0.1 b");
    assert!(
        renewed.contains("for *.mq.example, 10.0.0.1, ::1, b until"),
        "{renewed}"
    );
    let certificate = || fs::read(dir.join("s/node/server.pem")).unwrap();
    let before = certificate();
    fs::copy(dir.join("s/node/server.key"), dir.join("s/ca.key")).unwrap();
    for (words, reason) in [
        ("secure init s a", "not empty"),
        ("secure init s/node/server.pem a", "Not a directory"),
        ("secure init t 10.0.0.1:9876", "without a port"),
        ("secure renew s", "does not belong"),
    ] {
        let (succeeded, output) = run(dir, words);
        assert!(!succeeded && output.contains(reason), "{words}: {output}");
    }
    assert_eq!(
        (certificate(), fs::read_dir(dir).unwrap().count()),
        (before, 1)
    );
}

#[test]
fn a_missing_security_directory_leaves_no_server_open() {
    let text = "securityDir=/missing\nbindAddress=127.0.0.1";
    let node = Config::parse(text, "f").unwrap().security;
    assert!(node.auth.authenticates && node.auth.authorizes);
    for security in [node, NameServerConfig::parse(text, "f").unwrap().security] {
        assert!(security.enforces_secret() && security.server_tls.mode == TlsMode::Enforcing);
        assert!(quorumlog_client::tls::Acceptor::new(&security).is_err());
    }
}

//! The commands on a cluster that enforces TLS and access control.

use std::fs::Permissions;
use std::net::Ipv4Addr;
use std::os::unix::fs::PermissionsExt;

use quorumlog_drills::cluster::Balancer;
use quorumlog_drills::drill::report::Verdict;
use quorumlog_drills::wire::Identity;

use super::fixture::*;
use super::tls::{self, ECDSA};
use crate::common::drills::{PAUSE, assert_nothing_left, group_file, read_report};
use crate::common::prelude::*;

const TLS: &str = "tls.enable=true\ntls.client.trustCertPath=ca.pem\n";
const PLAIN_ACL: &str = "accounts:\n- accessKey: legacy\n  secretKey: 12345678\n  \
                         whiteRemoteAddress: 10.*.*.*\n  defaultTopicPerm: PUB\n  topicPerms:\n  \
                         - orders=DENY\n";

#[tokio::test]
#[ignore = "runs the executable"]
async fn status_does_not_take_wrong_client_settings_for_stopped_nodes() {
    let mut cluster = prepare(Setup::single()).await;
    secure(&mut cluster);
    let tls = tls::enforce(&mut cluster, ECDSA).client(None).tls;
    Identity::set_for_thread(Identity {
        tls,
        ..identity("root")
    });
    cluster.restart_dead().await;
    let dir = tempfile::tempdir().unwrap();
    tls::Authority::new(dir.path(), ECDSA);
    let own_authority = TLS.replace("ca.pem", &cluster.dir().join("ca.pem").to_string_lossy());
    let status = |servers: &str, keys: &str| {
        std::fs::write(dir.path().join("client"), keys).unwrap();
        let words = format!("status {servers} --client-config client");
        cli(&words).current_dir(&dir).finish()
    };
    let broker = format!("--broker {}", cluster.address(0));
    let naming = format!("--namesrv {}", cluster.name_server(0));
    for (servers, keys, code, advice) in [
        (&broker, "", 3, "needs TLS"),
        (&broker, TLS, 3, "Check the TLS settings"),
        (&broker, own_authority.as_str(), 3, "Pass credentials"),
        (&naming, TLS, 1, "Check the TLS settings"),
    ] {
        let output = status(servers, keys);
        assert!(!output.contains("Start the nodes"), "{output}");
        assert!(output.contains(advice), "{output}");
        assert_eq!(output.code, Some(code), "{output}");
    }
    cluster.kill(&[0]);
    // A load balancer without back ends closes each connection.
    let balancer = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let balanced = format!("--broker {}", balancer.local_addr().unwrap());
    std::thread::spawn(move || balancer.incoming().for_each(drop));
    for (servers, keys) in [(&broker, TLS), (&balanced, TLS), (&balanced, "")] {
        let output = status(servers, keys);
        assert!(output.contains("Start the nodes"), "{output}");
        assert_eq!(output.code, Some(1));
    }
}

#[tokio::test]
#[ignore = "runs the executable"]
async fn the_commands_use_credentials_and_tls() {
    let mut cluster = prepare(Setup::default().with_slow_elections()).await;
    secure(&mut cluster);
    let tls = tls::enforce(&mut cluster, ECDSA).client(None).tls;
    Identity::set_for_thread(Identity {
        tls,
        ..identity("root")
    });
    cluster.restart_dead().await;
    let (dir, naming) = (cluster.dir(), cluster.name_server(0).to_string());
    let write = |name: &str, text: &str| std::fs::write(dir.join(name), text).unwrap();
    write("anonymous", TLS);
    write(
        "root",
        &format!("{TLS}accessKey=root\nsecretKey={}\n", password("root")),
    );
    write(
        "legacy",
        &format!("{TLS}accessKey: legacy\nsecretKey: 12345678\n"),
    );
    write("plain_acl.yml", PLAIN_ACL);
    let call = |user: &str, words: &str| {
        run_with(
            dir,
            words,
            [
                ("NAMESRV_ADDR", &*naming),
                ("QUORUMLOG_CLIENT_CONFIG", user),
            ],
        )
    };
    let (_, created) = call("root", "user create shop");
    write("shop", &format!("{TLS}{created}"));
    for (user, words, succeeds, expected) in [
        ("anonymous", "topic list", false, "--client-config"),
        ("root", "status", true, "leader"),
        ("root", "topic create orders", true, "orders"),
        ("shop", "send orders one", false, "no permission"),
        (
            "root",
            "acl allow shop Pub,Sub,Get Topic:orders Group:billing*",
            true,
            "Group:billing*",
        ),
        ("shop", "send orders one", true, "1"),
        ("shop", "read orders --group billing --count 1", true, "one"),
        ("shop", "user list", false, "no permission"),
        ("root", "acl allow shop Pup Topic:orders", false, "Pub, Sub"),
        ("root", "acl remove shop Topic:order", false, "no entry"),
        (
            "root",
            "acl remove shop Topic:orders -y",
            true,
            "Group:billing*",
        ),
        ("shop", "send orders two", false, "no permission"),
        ("root", "user update shop --status disable", true, "saved"),
        ("root", "user list", true, "disable"),
        ("root", "user delete shopp", false, "does not exist"),
        (
            "root",
            "user delete root -y",
            false,
            "last enabled Super user",
        ),
        ("root", "user delete shop -y", true, "deleted"),
        ("root", "acl import /dev/zero -y", false, "than 64 MiB"),
        ("root", "acl import plain_acl.yml", false, "Add --yes"),
        (
            "root",
            "acl import plain_acl.yml -y",
            true,
            "whiteRemoteAddress of legacy is not converted",
        ),
        (
            "root",
            "acl import plain_acl.yml -y",
            true,
            "imported 1 user",
        ),
        ("root", "topic create other", true, "other"),
        ("legacy", "send orders three", false, "no permission"),
        ("legacy", "send other three", true, "1"),
        (
            "root",
            "bench produce --namesrv NAMING --topic other --connections 2 --in-flight 2 \
             --duration 4s --warm-up 0",
            true,
            "msg/s",
        ),
        (
            "root",
            "bench consume --namesrv NAMING --topic other --duration 10s",
            true,
            "msg/s",
        ),
    ] {
        let (succeeded, output) = call(user, &words.replace("NAMING", &naming));
        assert!(
            succeeded == succeeds && output.contains(expected),
            "{user}: {words}: {output}"
        );
    }
    let (_, output) = call(
        "root",
        &format!("drill watch --namesrv {naming} --duration 2s"),
    );
    let watch = read_report(&dir.join("drill-report")).drills.remove(0);
    let no_loss = watch.promises.iter().find(|promise| promise.id == "rpo");
    assert_eq!(no_loss.expect(&output).verdict, Verdict::Held, "{output}");
    assert_nothing_left(&cluster).await;
    write(
        "plain_acl.yml",
        &PLAIN_ACL.replace("  defaultTopicPerm: PUB\n", ""),
    );
    assert!(call("root", "acl import plain_acl.yml -y").0);
    assert!(
        call("legacy", "send other four")
            .1
            .contains("no permission")
    );
    let secret = password("root");
    let variables = [
        ("QUORUMLOG_ACCESS_KEY", "root"),
        ("QUORUMLOG_SECRET_KEY", &secret),
    ];
    let words = format!("user list --namesrv {naming} --client-config anonymous");
    assert!(run_with(dir, &words, variables).1.contains("legacy"));
    let (_, output) = run(dir, "doctor -c n0.conf");
    assert!(
        output.contains("; running") && output.contains("every user of this machine"),
        "{output}"
    );
}

#[test]
#[ignore = "takes seconds"]
fn an_exposed_node_without_authentication_causes_a_warning() {
    let dir = tempfile::tempdir().unwrap();
    for (lines, warns) in [
        ("clientWhitelist=0.0.0.0/0", true),
        ("clientWhitelist=10.0.0.0/8", false),
        ("bindAddress=127.0.0.1", false),
        ("", false),
    ] {
        std::fs::write(
            dir.path().join("f"),
            format!("storePathRootDir=data\n{lines}"),
        )
        .unwrap();
        for words in ["config check f", "doctor -c f"] {
            let (_, output) = run(dir.path(), words);
            assert_eq!(
                output.contains("Set authenticationEnabled"),
                warns,
                "{output}"
            );
        }
    }
}

/// Creates the files of a secure node at 127.0.0.1. Its `node.conf` ends with `lines`.
fn secure_node(lines: &str) -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    assert!(run(dir.path(), "secure init keys 127.0.0.1").0);
    let text =
        format!("storePathRootDir=data\nbrokerIP1=127.0.0.1\nsecurityDir=keys/node\n{lines}");
    std::fs::write(dir.path().join("node.conf"), text).unwrap();
    dir
}

#[test]
#[ignore = "takes seconds"]
fn the_doctor_finds_each_public_file_with_a_password() {
    let user = json!({"username": "root", "password": password("root")});
    let dir = secure_node(&format!(
        "initAuthenticationUser={user}\ntls.config.file=tls.conf"
    ));
    let tls = "tls.server.certPath=keys/node/server.pem\ntls.server.keyPath=keys/node/server.key\n\
               tls.server.keyPassword=planted";
    std::fs::write(dir.path().join("tls.conf"), tls).unwrap();
    let files = [
        "keys/node/admin.json",
        "keys/client.conf",
        "node.conf",
        "tls.conf",
    ];
    for (mode, warns) in [(0o600, false), (0o644, true)] {
        for file in files {
            std::fs::set_permissions(dir.path().join(file), Permissions::from_mode(mode)).unwrap();
        }
        let (_, output) = run(
            dir.path(),
            "doctor -c node.conf --client-config keys/client.conf",
        );
        for file in files {
            let warning = format!("can access {file}");
            assert_eq!(output.contains(&warning), warns, "{file}: {output}");
        }
    }
}

#[test]
#[ignore = "takes seconds"]
fn the_doctor_refuses_an_endless_file_and_prints_no_control_character() {
    let dir = secure_node("");
    let admin = dir.path().join("keys/node/admin.json");
    std::fs::remove_file(&admin).unwrap();
    std::os::unix::fs::symlink("/dev/zero", admin).unwrap();
    let (_, output) = run(dir.path(), "doctor -c node.conf");
    assert!(output.contains("more than 64 MiB"), "{output}");

    std::fs::write(dir.path().join("f"), "flushDiskType=\u{9b}2J").unwrap();
    for (words, escaped) in [
        ("doctor -c f", r"\u{9b}"),
        ("doctor -c f --json", r"\u009b"),
    ] {
        let (_, output) = run(dir.path(), words);
        assert!(output.contains(escaped), "{output}");
        assert!(!output.contains('\u{9b}'), "{output}");
    }
}

#[test]
#[ignore = "takes seconds"]
fn the_doctor_finds_a_certificate_without_the_group_address() {
    let dir = secure_node("brokerGroupAddress=mq.example.com:10911");
    let doctor = || run(dir.path(), "doctor -c node.conf").1;
    let output = doctor();
    assert!(output.contains("not valid for mq.example.com"), "{output}");
    assert!(run(dir.path(), "secure renew keys mq.example.com").0);
    let output = doctor();
    assert!(!output.contains("not valid for"), "{output}");
    assert!(!output.contains("can access"), "{output}");
}

#[tokio::test]
#[ignore]
async fn a_drill_works_with_tls_users_a_group_address_and_no_automatic_creation() {
    let balancer = Balancer::start(Ipv4Addr::LOCALHOST).await.unwrap();
    let setup = Setup::default()
        .with("brokerGroupAddress", &balancer.address.to_string())
        .with("autoCreateTopicEnable", "false")
        .with("autoCreateSubscriptionGroup", "false");
    let mut cluster = prepare(setup).await;
    secure(&mut cluster);
    let tls = tls::enforce(&mut cluster, ECDSA).client(None).tls;
    Identity::set_for_thread(Identity {
        tls,
        ..identity("root")
    });
    cluster.restart_dead().await;
    balancer.set_nodes(vec![cluster.address(0)]);
    let client = format!("{TLS}accessKey=root\nsecretKey={}\n", password("root"));
    std::fs::write(cluster.dir().join("root"), client).unwrap();

    let mut command = cli("drill leader-pause --repeat 1 --yes-damage-this-group --on");
    command.arg(group_file(&cluster, &PAUSE));
    command.current_dir(cluster.dir());
    command.env("QUORUMLOG_CLIENT_CONFIG", "root");
    // The balancer runs on this thread.
    let running = tokio::task::spawn_blocking(move || command.finish());
    let output = running.await.unwrap();

    let report = read_report(&cluster.dir().join("drill-report"));
    for guarantee in ["rpo", "offsets"] {
        assert_eq!(report.overall[guarantee].verdict, Verdict::Held, "{output}");
    }
    let run = &report.drills[0].runs[0];
    assert!(
        run.client_pause_ms.is_some() && run.problem.is_none(),
        "{output}"
    );
    assert_nothing_left(&cluster).await;
}

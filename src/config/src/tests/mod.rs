//! Tests of the parser, including the exact texts of errors and warnings, and of the files in
//! `conf/`.

mod reference;
mod variables;

use std::path::Path;
use std::time::Duration;

use super::*;

/// A valid DLedger configuration, which the error cases modify.
const GROUP: &str = "brokerIP1=10.0.0.5
enableDLegerCommitLog=true
dLegerGroup=G
dLegerPeers=n0-10.0.0.5:40911;n1-10.0.0.6:40911;n2-10.0.0.7:40911
dLegerSelfId=n0
";
const SINGLE: &str = "brokerIP1=10.0.0.5\n";

fn parse(text: &str) -> Config {
    Config::parse(text, "b.conf").unwrap()
}

/// Iterates over the paragraphs that follow the heading of a file. Each has `N` lines.
fn cases<const N: usize>(text: &str) -> impl Iterator<Item = [&str; N]> {
    let paragraphs = text.split_once("\n\n").unwrap().1.split("\n\n");
    paragraphs.map(|case| Vec::from_iter(case.lines()).try_into().unwrap())
}

fn error(base: &str, line: &str) -> String {
    let text = format!("{base}{line}\n");
    Config::parse(&text, "b.conf").unwrap_err().to_string()
}

/// Returns `GROUP` with the line of `key` replaced by `line`.
fn group_with(key: &str, line: &str) -> String {
    let lines: Vec<&str> = GROUP
        .lines()
        .map(|old| if old.starts_with(key) { line } else { old })
        .collect();
    lines.join("\n")
}

#[test]
fn a_broker_name_that_looks_like_a_write_front_is_rejected() {
    let reserved = "shop-front-a contains '-front-', which is reserved for write fronts";
    assert!(error(SINGLE, "brokerName=shop-front-a").contains(reserved));
    let group = group_with("dLegerGroup", "dLegerGroup=shop-front-a");
    assert!(error(&group, "").contains(reserved));
    assert!(Config::parse(&format!("{group}\nbrokerName=shop-front"), "b.conf").is_ok());
}

#[test]
fn a_minimal_file_gets_the_expected_defaults() {
    let config = parse(SINGLE);
    assert_eq!(config.cluster, "DefaultCluster");
    assert_eq!(config.broker_name, "broker-a");
    let ports = (config.listen_port, config.front_port, config.namesrv_port);
    assert_eq!(ports, (10911, 10912, 9876));
    assert!(config.sync_flush && config.write_fronts && !config.deduplicate);
    assert!(config.auto_create_topic && config.auto_create_group && !config.slave_read);
    assert_eq!(config.segment_bytes, 64 * 1024 * 1024);
    assert_eq!(config.disk_reserve, 512 * 1024 * 1024);
    assert_eq!(config.message_bytes_max, 4 * 1024 * 1024);
    assert_eq!(config.default_topic_queues, 8);
    let timers = [config.heartbeat, config.election_min, config.election_max];
    assert_eq!(timers, [50, 150, 300].map(Duration::from_millis));
    assert_eq!(config.write_hold, Duration::from_millis(1000));
    assert_eq!(config.delay_levels.len(), 18);
    assert_eq!(config.delay_levels[17], Duration::from_secs(7200));
    assert_eq!(config.warnings, Vec::<String>::new());
}

#[test]
fn a_delay_may_be_written_in_any_unit() {
    let text = format!("{SINGLE}messageDelayLevel=1800s 1440m 30m 1d");
    let levels = parse(&text).delay_levels;
    assert_eq!((levels[0], levels[1]), (levels[2], levels[3]));
}

#[test]
fn a_single_broker_forms_a_group_named_after_its_broker_name() {
    let config = parse("brokerIP1=10.0.0.5\nbrokerName=b");
    assert_eq!(config.group.name, "b");
    assert_eq!(config.group.node, 1);
    assert_eq!(config.group.peers.len(), 1);
    assert_eq!(config.peer_listen(), "127.0.0.1:0");
}

#[test]
fn a_group_is_read_and_ids_do_not_depend_on_the_order_of_the_peers() {
    let config = parse(GROUP);
    assert_eq!(config.broker_name, "G");
    assert_eq!((config.group.node, config.node_name()), (1, "n0"));
    assert_eq!(config.peer_listen(), "0.0.0.0:40911");
    let sixth = GROUP.replace("10.0.0.5:40911", "[2001:db8::1]:40911");
    let sixth = parse(&sixth);
    assert_eq!(sixth.peer_listen(), "[::]:40911");
    assert_eq!(config.warnings, Vec::<String>::new());
    let turned = group_with(
        "dLegerPeers",
        "dLegerPeers=n2-10.0.0.7:40911;n0-10.0.0.5:40911; n1-10.0.0.6:40911;",
    );
    assert_eq!(parse(&turned).group, config.group);
}

#[test]
fn a_host_name_with_hyphens_is_a_peer_address() {
    let text = group_with(
        "dLegerPeers",
        "dLegerPeers=n0-mq-0.mq-svc.ns:40911;n1-mq-1.mq-svc.ns:40911;n2-[::1]:40911",
    );
    let config = parse(&text);
    assert_eq!(config.group.peers[&1], "mq-0.mq-svc.ns:40911");
    assert_eq!(config.group.peers[&3], "[::1]:40911");
}

#[test]
fn invalid_values_are_reported_with_file_line_and_fix() {
    for [line, expected] in cases(include_str!("invalid_values.txt")) {
        assert_eq!(error(SINGLE, line), expected);
    }
}

#[test]
fn a_flushed_mark_needs_synchronous_flushes() {
    assert!(parse(&format!("{SINGLE}flushDurableMark=true")).flush_mark);
    assert_eq!(
        error(SINGLE, "flushDurableMark=true\nflushDiskType=ASYNC_FLUSH"),
        "b.conf:2: flushDurableMark=true needs flushDiskType=SYNC_FLUSH. Remove one of the two keys"
    );
}

#[test]
fn invalid_dledger_keys_are_reported_with_a_fix() {
    for [key, line, expected] in cases(include_str!("invalid_dledger_keys.txt")) {
        assert_eq!(error(&group_with(key, line), ""), expected);
    }
}

#[test]
fn the_peer_port_must_differ_from_the_client_ports() {
    assert_eq!(
        error(GROUP, "namesrvListenPort=40911"),
        "b.conf:4: dLegerPeers and namesrvListenPort both use port 40911. Give each its own port \
         (writeFrontPort is listenPort + 1 unless set); change dLegerPeers or namesrvListenPort"
    );
}

#[test]
fn unsupported_guarantees_are_rejected() {
    let cases = [
        (
            SINGLE,
            "brokerRole=SLAVE",
            "b.conf: brokerRole=SLAVE needs a brokerId of 1 or more",
        ),
        (
            SINGLE,
            "totalReplicas=2\ninSyncReplicas=3",
            "b.conf:3: inSyncReplicas=3, but the group has 2 nodes",
        ),
        (
            GROUP,
            "inSyncReplicas=4",
            "b.conf:6: inSyncReplicas=4, but the group has 3 nodes",
        ),
        (
            GROUP,
            "minInSyncReplicas=3",
            "b.conf:6: minInSyncReplicas applies only with enableAutoInSyncReplicas",
        ),
        (
            SINGLE,
            "enableControllerMode=true\ncontrollerAddr=10.0.0.5:9878",
            "b.conf:3: controllerAddr names one node: messages would not be replicated",
        ),
        (
            SINGLE,
            "enableControllerMode=true\ncontrollerAddr=h:1;i:1;h:1",
            "b.conf:3: controllerAddr: h:1 is listed twice",
        ),
        (
            SINGLE,
            "controllerAddr=10.0.0.5:9878",
            "b.conf:2: controllerAddr is set, but enableControllerMode=true is not",
        ),
        (
            GROUP,
            "minInSyncReplicas=4",
            "b.conf:6: minInSyncReplicas=4, but the group",
        ),
        (
            GROUP,
            "totalReplicas=4",
            "b.conf:6: totalReplicas=4, but the group",
        ),
        (
            GROUP,
            "enableControllerMode=true",
            "b.conf:6: enableControllerMode=true and enableDLegerCommitLog=true are mutually \
             exclusive",
        ),
        (
            SINGLE,
            "enableControllerMode=true",
            "b.conf: enableControllerMode=true needs controllerAddr",
        ),
        (
            GROUP,
            "enableElectUncleanMaster=true",
            "b.conf:6: enableElectUncleanMaster=true: a replica without",
        ),
        (
            GROUP,
            "aclEnable=true",
            "b.conf:6: aclEnable=true: `plain_acl.yml` is not read at startup",
        ),
    ];
    for (base, line, expected) in cases {
        let found = error(base, line);
        assert!(found.starts_with(expected), "{found}");
    }
}

#[test]
fn redundant_and_risky_settings_cause_warnings() {
    let cases = [
        (
            GROUP,
            "brokerRole=SLAVE",
            "b.conf:6: brokerRole=SLAVE has no effect: the group elects its leader, and a \
             majority stores every acknowledged message",
        ),
        (
            GROUP,
            "haListenPort=10912",
            "b.conf:6: haListenPort=10912 has no effect: replication uses the addresses in \
             dLegerPeers or controllerAddr",
        ),
        (
            GROUP,
            "inSyncReplicas=2",
            "b.conf:6: inSyncReplicas=2 has no effect: every acknowledged message is already \
             stored on 2 of 3 nodes",
        ),
        (
            GROUP,
            "totalReplicas=2",
            "b.conf:6: totalReplicas=2 has no effect: the group has 3 nodes",
        ),
        (
            SINGLE,
            "flushDiskType=ASYNC_FLUSH",
            "b.conf:2: flushDiskType=ASYNC_FLUSH acknowledges messages before fsync: a power \
             failure can lose acknowledged messages",
        ),
    ];
    for (base, line, expected) in cases {
        let config = parse(&format!("{base}{line}\n"));
        assert_eq!(config.warnings, [expected]);
    }
}

#[test]
fn a_policy_can_require_more_replicas_than_a_majority() {
    for (lines, is_enabled, copies, in_sync_min) in [
        ("", false, Copies::Exactly(1), 1),
        ("inSyncReplicas=3", true, Copies::Exactly(3), 3),
        (
            "inSyncReplicas=3\nenableAutoInSyncReplicas=true",
            true,
            Copies::AtMost(3),
            1,
        ),
        ("allAckInSyncStateSet=true", true, Copies::AllInSync, 1),
    ] {
        let text = format!("{GROUP}{lines}\nhaMaxGapNotInSync=9000000\n");
        let config = parse(&text);
        let expected = AckPolicy {
            is_enabled,
            copies,
            in_sync_min,
            behind_max: 9_000_000,
            ..AckPolicy::default()
        };
        assert_eq!(config.acks, expected, "{lines}");
        assert_eq!(config.warnings, Vec::<String>::new(), "{lines}");
    }
}

#[test]
fn a_master_waits_for_the_configured_number_of_slaves() {
    let master = Some(BrokerRole::Master);
    let slave = Some(BrokerRole::Slave { broker_id: 1 });
    for (lines, role, copies, in_sync_min) in [
        ("", None, Copies::Exactly(1), 1),
        ("brokerRole=ASYNC_MASTER", master, Copies::Exactly(1), 1),
        ("brokerRole=SYNC_MASTER", master, Copies::Exactly(2), 1),
        (
            "brokerRole=SYNC_MASTER\ntotalReplicas=2",
            master,
            Copies::Exactly(2),
            1,
        ),
        (
            "brokerRole=SYNC_MASTER\ntotalReplicas=3",
            master,
            Copies::Exactly(2),
            1,
        ),
        ("inSyncReplicas=2", master, Copies::Exactly(2), 2),
        (
            "brokerRole=SYNC_MASTER\ntotalReplicas=3\ninSyncReplicas=2\n\
             enableAutoInSyncReplicas=true",
            master,
            Copies::AtMost(2),
            1,
        ),
        (
            "brokerRole=SYNC_MASTER\nminInSyncReplicas=2\nenableAutoInSyncReplicas=true",
            master,
            Copies::AtMost(1),
            2,
        ),
        ("brokerRole=SLAVE\nbrokerId=1", slave, Copies::Exactly(1), 1),
    ] {
        let config = parse(&format!("{SINGLE}{lines}\n"));
        assert_eq!((config.role, config.acks.copies), (role, copies), "{lines}");
        assert_eq!(config.acks.in_sync_min, in_sync_min, "{lines}");
        let peers = match role {
            Some(_) => "0.0.0.0:10912",
            None => "127.0.0.1:0",
        };
        assert_eq!(config.peer_listen(), peers, "{lines}");
        assert_eq!(config.write_fronts, role.is_none(), "{lines}");
        assert_eq!(config.warnings, Vec::<String>::new(), "{lines}");
    }
}

#[test]
fn a_role_that_contradicts_the_replica_counts_causes_a_warning() {
    for (lines, text) in [
        (
            "brokerRole=SYNC_MASTER\ninSyncReplicas=1",
            "waits for no slave",
        ),
        (
            "brokerRole=SYNC_MASTER\ntotalReplicas=1",
            "waits for no slave",
        ),
        (
            "brokerRole=ASYNC_MASTER\ninSyncReplicas=2",
            "inSyncReplicas=2 has no effect: with brokerRole=ASYNC_MASTER",
        ),
    ] {
        let warnings = parse(&format!("{SINGLE}{lines}\n")).warnings;
        assert!(
            warnings.len() == 1 && warnings[0].contains(text),
            "{warnings:?}"
        );
    }
}

#[test]
fn an_async_master_ignores_every_key_that_would_make_it_wait() {
    for lines in [
        "totalReplicas=2\ninSyncReplicas=2",
        "totalReplicas=2\ninSyncReplicas=3",
        "inSyncReplicas=3\nminInSyncReplicas=2\nenableAutoInSyncReplicas=true",
        "allAckInSyncStateSet=true\nminInSyncReplicas=2",
        "slaveTimeout=3000",
    ] {
        let text = format!("{SINGLE}brokerRole=ASYNC_MASTER\n{lines}\n");
        let config = parse(&text);
        assert_eq!(config.acks, AckPolicy::default(), "{lines}");
        assert_eq!(config.role(true), "ASYNC_MASTER");
        assert_eq!(config.warnings.len(), lines.lines().count(), "{lines}");
        for line in lines.lines() {
            let ignored = format!("{line} has no effect");
            let warnings = &config.warnings;
            assert!(
                warnings.iter().any(|text| text.contains(&ignored)),
                "{line}"
            );
        }
    }
}

#[test]
fn a_sync_master_that_waits_for_all_in_sync_replicas_needs_two_copies() {
    for (line, expected) in [("", 2), ("minInSyncReplicas=1", 1), ("totalReplicas=1", 1)] {
        let text = format!("brokerRole=SYNC_MASTER\nallAckInSyncStateSet=true\n{line}\n");
        assert_eq!(parse(&text).acks.copies_min(), expected, "{line}");
    }
}

#[test]
fn a_replication_key_that_changes_nothing_causes_one_warning() {
    const SYNC: &str = "brokerRole=SYNC_MASTER\n";
    const QUORUM: &str = "inSyncReplicas=2\n";
    const ALL: &str = "brokerRole=SYNC_MASTER\nallAckInSyncStateSet=true\n";
    for (base, line) in [
        (SYNC, "enableSlaveActingMaster=true"),
        (SYNC, "enableAutoInSyncReplicas=true"),
        (ALL, "enableAutoInSyncReplicas=true"),
        (GROUP, "enableAutoInSyncReplicas=true"),
        (QUORUM, "minInSyncReplicas=1"),
        (GROUP, "minInSyncReplicas=2"),
        (SYNC, "slaveTimeout=5000"),
        (GROUP, "slaveTimeout=500"),
        ("haListenPort=7\n", "slaveTimeout=500"),
        (SYNC, "haMaxTimeSlaveNotCatchup=15000"),
        (SYNC, "writeFronts=true"),
        (SYNC, "writeFrontPort=7"),
        ("writeFronts=false\n", "writeFrontPort=7"),
        ("", "slaveReadEnable=true"),
        ("", "flushIntervalCommitLog=100"),
    ] {
        let text = format!("bindAddress=10.0.0.5\n{base}{line}\n");
        let warnings = parse(&text).warnings;
        let (key, _) = line.split_once('=').unwrap();
        assert!(
            warnings.len() == 1 && warnings[0].contains(&format!(": {key}")),
            "{base}{line}: {warnings:?}"
        );
    }
}

#[test]
fn standalone_name_servers_disable_the_built_in_server() {
    for (lines, servers, port) in [
        ("", &[][..], 9876),
        ("namesrvAddr=h:9876; i:9877;", &["h:9876", "i:9877"], 0),
        (
            "namesrvAddr=h:9876\nnamesrvListenPort=9876",
            &["h:9876"],
            9876,
        ),
    ] {
        let config = parse(&format!("{SINGLE}{lines}\n"));
        assert_eq!(config.name_servers, servers);
        assert_eq!(config.namesrv_port, port);
    }
    let wrong = error(SINGLE, "namesrvAddr=h");
    assert!(
        wrong.starts_with("b.conf:2: namesrvAddr: h: the address has no port"),
        "{wrong}"
    );
}

#[test]
fn a_broker_finds_its_node_id_in_controller_addr() {
    // The order of the addresses in the file does not matter.
    let addresses = "10.0.0.7:9878;10.0.0.5:9878;10.0.0.6:9878";
    let text = |ip, addresses| {
        format!("brokerIP1={ip}\nenableControllerMode=true\ncontrollerAddr={addresses}\n")
    };
    let config = parse(&text("10.0.0.6", addresses));
    assert_eq!((config.group.node, config.node_name()), (2, "n1"));
    assert_eq!(config.group.peers[&3], "10.0.0.7:9878");
    assert_eq!(config.warnings, Vec::<String>::new());
    // The id in the data directory takes precedence, because the address may have changed.
    let known = Config::read(
        &text("10.0.0.6", addresses),
        &Variables::default(),
        "b.conf",
        &|_: &Path| Some(3),
    );
    let known = known.unwrap().group;
    assert_eq!((known.node, &*known.peers[&3]), (3, "10.0.0.6:9878"));
    // A list of another length is rejected, because it would change the majority.
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(
        dir.path().join(CONTROLLERS_FILE),
        "10.0.0.5:9878;10.0.0.8:9878\n",
    )
    .unwrap();
    let in_dir = format!(
        "storePathRootDir={}\n{}",
        dir.path().display(),
        text("10.0.0.6", addresses)
    );
    let read =
        |text: &str| Config::read(text, &Variables::default(), "b.conf", &|_: &Path| Some(1));
    assert_eq!(
        read(&in_dir).unwrap_err().problem,
        "controllerAddr names 3 nodes, but this group has 2 voters"
    );
    // A voter that has moved keeps its id, and the others keep their recorded addresses.
    let recorded = "10.0.0.8:9878;10.0.0.7:9878;10.0.0.5:9878\n";
    std::fs::write(dir.path().join(CONTROLLERS_FILE), recorded).unwrap();
    let moved = controller_voters("10.0.0.6:9878;10.0.0.7:9878;10.0.0.5:9878");
    assert_eq!(read(&in_dir).unwrap().group.peers, moved);
    // A voter never becomes a learner because its address is missing.
    let unlisted = read(&in_dir.replace("IP1=10.0.0.6", "IP1=10.0.0.9")).unwrap_err();
    assert!(unlisted.problem.contains("last ran at 10.0.0.8:9878"));
    let outside = parse(&text("10.0.0.9", addresses));
    assert_eq!(outside.role, Some(BrokerRole::Learner));
    // On one machine, each broker takes the first free address.
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port();
    let addresses = format!("127.0.0.1:{port};127.0.0.2:{port};127.0.0.3:{port}");
    let config = parse(&text("10.0.0.9", &addresses));
    assert_eq!(config.group.node, 2);
}

#[test]
fn unused_keys_cause_a_warning_with_a_reason_or_a_suggestion() {
    let text = format!(
        "{SINGLE}listenport=1\nsendMessageThreadPoolNums=16\nfoo=bar\nhaMasterAddress=h:9876\n\
         listenPort=11000\nlistenPort=12000\nslaveReadEnable=\n"
    );
    let config = parse(&text);
    assert_eq!(config.listen_port, 12000);
    assert_eq!(
        config.warnings,
        [
            "b.conf:7: listenPort is set a second time; the value of line 6 is ignored",
            "b.conf:8: slaveReadEnable has an empty value and is treated as not set",
            "b.conf:4: foo is unknown and has no effect",
            "b.conf:5: haMasterAddress has no effect: Raft replicates the log, and there is no \
             separate HA service",
            "b.conf:2: listenport is unknown and has no effect; did you mean listenPort?",
            "b.conf:3: sendMessageThreadPoolNums has no effect: there are no thread pools, \
             because all requests share one asynchronous runtime",
        ]
    );
}

#[test]
fn an_even_number_of_voters_causes_a_warning() {
    let text = group_with(
        "dLegerPeers",
        "dLegerPeers=n0-10.0.0.5:40911;n1-10.0.0.6:40911",
    );
    let config = parse(&text);
    assert_eq!(
        config.warnings,
        [
            "b.conf:4: dLegerPeers=n0-10.0.0.5:40911;n1-10.0.0.6:40911 names 2 nodes: a group \
             with one node fewer would tolerate the same number of failures"
        ]
    );
}

#[test]
fn only_similar_names_are_suggested() {
    assert_eq!(
        keys::nearest("enableDLedgerCommitLog"),
        Some("enableDLegerCommitLog")
    );
    assert_eq!(keys::nearest("dLedgerPeers"), Some("dLegerPeers"));
    assert_eq!(keys::nearest("flushdisktype"), Some("flushDiskType"));
    assert_eq!(keys::nearest("zzzzzz"), None);
}

#[test]
fn no_key_is_in_two_tables() {
    let mut names: Vec<&str> = keys::names().collect();
    let count = names.len();
    names.sort_unstable();
    names.dedup();
    assert_eq!(names.len(), count);
}

#[test]
fn a_missing_file_is_reported_with_its_path() {
    let error = Config::load(Path::new("/no/such.conf"), "", &|_: &Path| None)
        .unwrap_err()
        .to_string();
    assert!(
        error.starts_with("/no/such.conf: the configuration cannot be read:"),
        "{error}"
    );
}

#[test]
fn a_witness_must_be_one_of_at_least_three_voters() {
    let parse = |lines: &str| Config::parse(&format!("witness=true\n{lines}"), "w.conf");
    let two = "enableDLegerCommitLog=true\ndLegerGroup=g\ndLegerSelfId=n0\n\
               dLegerPeers=n0-10.0.0.1:1;n1-10.0.0.2:1";
    assert!(parse(&format!("{two};n2-10.0.0.3:1")).unwrap().is_witness);
    for lines in ["", "brokerRole=SYNC_MASTER", two] {
        let error = parse(lines).unwrap_err().to_string();
        assert!(error.contains("at least three voters"), "{error}");
    }
}

#[test]
fn the_example_files_load_without_a_warning() {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../conf");
    let load = |name: &str| {
        let config = Config::load(&dir.join(name), "", &|_: &Path| None).unwrap();
        assert_eq!(config.warnings, Vec::<String>::new(), "{name}");
        // A reboot may empty the temporary directory.
        let home = std::env::home_dir().unwrap();
        assert!(config.dir.starts_with(home), "{name}");
        config
    };
    let group: Vec<Config> = (0..3).map(|n| load(&format!("broker-n{n}.conf"))).collect();
    for (at, config) in group.iter().enumerate() {
        assert_eq!(config.group.node, at as u64 + 1);
        assert_eq!(config.group.peers, group[0].group.peers);
        assert_eq!(config.listen_port, 30911 + 10 * at as u16);
        assert_eq!(config.namesrv_port, 9876 + at as u16);
        assert_eq!(config.peer_listen(), format!("127.0.0.1:{}", 40911 + at));
    }
    assert_eq!(load("single.conf").group.peers.len(), 1);
    assert_eq!(load("controller.conf").group.peers.len(), 3);
    assert!(load("witness.conf").is_witness);
    for mode in ["", "-async", "-quorum", "-adaptive"] {
        assert_eq!(
            load(&format!("master{mode}.conf")).role,
            Some(BrokerRole::Master)
        );
    }
    let slave = Some(BrokerRole::Slave { broker_id: 1 });
    assert_eq!(load("slave.conf").role, slave);
}

#[test]
fn all_errors_in_a_file_are_reported_together() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("b.conf");
    let wrong = "listenPort=70000\nbrokerName=b\nslaveReadEnable=yes\nflushDiskType=MAYBE\n";
    std::fs::write(&path, wrong).unwrap();
    let ConfigErrors(errors) = Config::load(&path, "", &|_: &Path| None).unwrap_err();
    let lines: Vec<_> = errors.iter().map(|error| error.line).collect();
    assert_eq!(lines.len(), 3, "{errors:?}");
    for line in [1, 3, 4] {
        assert!(lines.contains(&Some(line)), "{errors:?}");
    }
    // Removing the invalid line makes `dLegerSelfId` missing, which is not a second error.
    let text = GROUP.replace("dLegerSelfId=n0", "dLegerSelfId=n9");
    std::fs::write(&path, text).unwrap();
    let ConfigErrors(errors) = Config::load(&path, "", &|_: &Path| None).unwrap_err();
    assert_eq!(errors.len(), 1, "{errors:?}");
}

#[test]
fn only_comments_may_be_in_another_encoding() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let load = |text: &[u8]| {
        std::fs::write(&file, text).unwrap();
        Config::load(file.path(), "", &|_: &Path| None)
    };
    // In GBK the second byte of a character may be a backslash.
    assert_eq!(
        load(b"# \xd6\xf7\x81\\\nlistenPort=7").unwrap().listen_port,
        7
    );
    let wrong = &load(b"\nstorePathRootDir=/\xd6\xf7").unwrap_err().0[0];
    assert!(wrong.line == Some(2) && wrong.problem.ends_with("not UTF-8"));
}

#[test]
fn the_peer_port_listens_on_a_separate_local_replication_address() {
    // The node's peer address is 10.0.0.5.
    for (bind, is_local, expected) in [
        ("192.0.2.1", true, "10.0.0.5:40911"),
        ("192.0.2.1", false, "192.0.2.1:40911"),
        ("127.0.0.1", true, "127.0.0.1:40911"),
        ("0.0.0.0", true, "0.0.0.0:40911"),
    ] {
        let config = parse(&format!("{GROUP}\nbindAddress={bind}"));
        assert_eq!(config.peer_listen_given(|_| is_local), expected);
    }
}

#[test]
fn a_remote_replica_follows_the_configured_voters() {
    let dledger = "enableDLegerCommitLog=true\ndLegerGroup=g\ndLegerPeers=n0-a:1;n1-b:1;n2-c:1";
    let controller = "enableControllerMode=true\ncontrollerAddr=a:1;b:1;c:1";
    let read = |mode: &str| {
        let own = "brokerName=g\nbrokerIP1=127.0.0.1\nnamesrvAddr=a:2\nasyncLearner=true";
        Config::parse(&format!("{own}\n{mode}"), "b.conf")
    };
    for mode in [dledger, controller] {
        let config = read(mode).unwrap();
        assert_eq!(config.role, Some(BrokerRole::Learner));
        assert_eq!((config.namesrv_port, config.slave_read), (9876, true));
        let voters = config.main_site.unwrap().voters;
        assert_eq!(voters, controller_voters("a:1;b:1;c:1"));
    }
    for mode in ["", "brokerRole=SLAVE\nbrokerId=1"] {
        assert!(read(mode).unwrap_err().problem.contains("needs DLedger"));
    }
}

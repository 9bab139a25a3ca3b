use quorumlog_config::ReplicaConfig;

use super::*;

const KEYS: ReplicaConfig = ReplicaConfig {
    in_sync: 1,
    min_in_sync: 1,
    auto: false,
    controller: false,
    all: false,
};

/// Returns a configuration with the given `inSyncReplicas` and `minInSyncReplicas`.
fn keys(in_sync: usize, min_in_sync: usize) -> ReplicaConfig {
    ReplicaConfig {
        in_sync,
        min_in_sync,
        ..KEYS
    }
}

fn adaptive(in_sync: usize, min_in_sync: usize) -> ReplicaConfig {
    ReplicaConfig {
        auto: true,
        ..keys(in_sync, min_in_sync)
    }
}

fn controller(in_sync: usize, min_in_sync: usize) -> ReplicaConfig {
    ReplicaConfig {
        controller: true,
        ..keys(in_sync, min_in_sync)
    }
}

fn required(keys: ReplicaConfig, in_sync: usize, waits: bool) -> RequiredAcks {
    let (copies, in_sync_min) = keys.policy();
    required_acks(copies, in_sync_min, in_sync, waits)
}

fn read(text: &str) -> ReplicaConfig {
    let mut keys = KEYS;
    for pair in text.split_whitespace() {
        let (key, value) = pair.split_once('=').unwrap();
        match key {
            "inSyncReplicas" => keys.in_sync = value.parse().unwrap(),
            "minInSyncReplicas" => keys.min_in_sync = value.parse().unwrap(),
            "enableAutoInSyncReplicas" => keys.auto = value == "true",
            "enableControllerMode" => keys.controller = value == "true",
            "allAckInSyncStateSet" => keys.all = value == "true",
            "haMaxGapNotInSync" | "slaveTimeout" => {}
            other => panic!("{other}"),
        }
    }
    keys
}

/// The table records the behaviour of RocketMQ 5.5.0 and marks the rows in which this broker
/// differs. `tests/integration/replication/truth_table.rs` checks the same rows against running
/// brokers.
#[test]
fn the_policy_matches_rocketmqs_truth_table() {
    let table = include_str!("../../../../../tests/conf/truth-table.txt");
    let rows = table.lines().filter(|line| !line.starts_with('#'));
    let mut checked = 0;
    for row in rows {
        let cells: Vec<&str> = row.split('|').map(str::trim).collect();
        let [keys, in_sync, waits, expected, ..] = cells[..] else {
            panic!("{row}")
        };
        let expected = match expected {
            "refuse" => RequiredAcks::Refuse,
            "all" => RequiredAcks::AllInSync,
            copies => RequiredAcks::Copies(copies.parse().unwrap()),
        };
        // The parser, not `ReplicaConfig`, applies the role.
        let (copies, in_sync_min) = if keys.starts_with("brokerRole=") {
            let config = quorumlog_config::Config::parse(&keys.replace(' ', "\n"), "b.conf");
            let acks = config.unwrap().acks;
            (acks.copies, acks.in_sync_min)
        } else {
            read(keys).policy()
        };
        let found = required_acks(
            copies,
            in_sync_min,
            in_sync.parse().unwrap(),
            waits == "yes",
        );
        assert_eq!(found, expected, "{row}");
        checked += 1;
    }
    assert!(checked > 20);
    // `minInSyncReplicas` applies only in adaptive modes. `config::tests` checks the related error.
    assert_eq!(required(keys(1, 2), 1, true), RequiredAcks::Copies(1));
}

#[test]
fn refusals_are_monotonic_and_adaptive_policies_require_only_in_sync_replicas() {
    for (in_sync, min, of) in (0..27).map(|n| (n / 9 + 1, n / 3 % 3 + 1, n % 3)) {
        let keys = [keys, adaptive, controller][of](in_sync, min);
        let mut refused = true;
        for available in 1..=5 {
            let now = required(keys, available, true);
            assert!(
                refused || now != RequiredAcks::Refuse,
                "{keys:?}, {available}"
            );
            refused = now == RequiredAcks::Refuse;
            if let (true, RequiredAcks::Copies(copies)) = (keys.auto, now) {
                assert!(copies <= available, "{keys:?}, {available}");
            }
            assert_eq!(required(keys, available, false), RequiredAcks::Copies(1));
        }
        assert!(!refused, "{keys:?}");
    }
}

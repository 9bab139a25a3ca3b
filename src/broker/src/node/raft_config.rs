//! Conversion of the broker's configuration into Raft's.

use quorumlog_config::Config;
use quorumlog_raft::RaftConfig;
use quorumlog_raft::group::{FlushMode, Timers};
use quorumlog_store::{begin_epoch_payload, trim_position};

/// The largest cache of a witness. Without consumers, it needs only the entries in flight.
const WITNESS_CACHE_BYTES: usize = 2 << 20;

/// Returns the Raft configuration of the node, with the role of a voter.
pub(super) fn raft_config(config: &Config) -> RaftConfig {
    let (group, listen) = (&config.group, config.peer_listen());
    RaftConfig {
        peer_whitelist: config.access.peer_networks(),
        is_witness: config.is_witness,
        epoch_payload: begin_epoch_payload,
        segment_bytes: config.segment_bytes,
        trim_position,
        direct_io: config.direct_io,
        cache_bytes: match config.is_witness {
            true => config.cache_bytes.min(WITNESS_CACHE_BYTES),
            false => config.cache_bytes,
        },
        flush: match (config.sync_flush, config.flush_mark) {
            (true, false) => FlushMode::Sync,
            (true, true) => FlushMode::Marked,
            (false, _) => FlushMode::Async {
                interval: config.flush_interval,
            },
        },
        timers: Timers {
            heartbeat: config.heartbeat,
            election_min: config.election_min,
            election_max: config.election_max,
        },
        disk_reserve: config.disk_reserve,
        disk_percent_max: config.retention.refused_percent,
        // `cleanFileForciblyEnable` does not count, because it can change at run time.
        links_percent_max: config
            .retention
            .forced_percent
            .min(config.retention.refused_percent),
        catch_up_rate: config.retention.catch_up_rate,
        must_match: vec![
            ("brokerName", config.broker_name.clone()),
            ("brokerClusterName", config.cluster.clone()),
            ("writeFronts", config.write_fronts.to_string()),
            ("messageDelayLevel", format!("{:?}", config.delay_levels)),
        ],
        ..RaftConfig::voter(&group.name, group.node, &group.peers, &listen, &config.dir)
    }
}

#[cfg(test)]
mod tests {
    use quorumlog_runtime::env::recorded::Samples;

    use super::*;

    #[test]
    fn the_settings_that_must_match_are_frozen() {
        let mut samples = Samples::default();
        // The defaults count too, because an upgrade keeps the configuration file.
        for lines in ["", "brokerClusterName=c\nmessageDelayLevel=1s 2m 3h"] {
            let text = format!("brokerIP1=127.0.0.1\nbrokerName=b\n{lines}");
            let config = Config::parse(&text, "test").unwrap();
            for (key, value) in raft_config(&config).must_match {
                samples.add(key, value.as_bytes());
            }
        }
        samples.assert_recorded("level-1/must-match.txt");
    }
}

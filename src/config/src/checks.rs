//! The checks of a node's configuration that span several keys.

use std::time::Duration;

use super::network::{AddressCheck, tls::TlsMode};
use super::node::Config;
use super::read::{ConfigError, Source};

/// Rejects a check of the group address that would fail although the address works.
pub(super) fn check_probes(source: &Source<'_>, config: &Config) -> Result<(), ConfigError> {
    let security = &config.security;
    let (problem, fix) = match config.address_check {
        AddressCheck::Off => return Ok(()),
        _ if security.server_tls.mode == TlsMode::Enforcing && security.secret.is_none() => (
            "needs the cluster secret, because tls.server.mode is enforcing",
            "Set clusterSecretFile, or remove the key",
        ),
        AddressCheck::Keepalived if config.web.is_none() && !config.is_witness => (
            "needs the HTTP port, which keepalived probes",
            "Set metricsExporterType=PROM, or use connect",
        ),
        _ => return Ok(()),
    };
    Err(source.invalid("brokerGroupAddressCheck", problem, fix))
}

pub(super) fn check_witness(source: &Source<'_>, config: &Config) -> Result<(), ConfigError> {
    if config.is_witness && (config.role.is_some() || config.group.peers.len() < 3) {
        return Err(source.error(
            "witness",
            "witness=true needs a group of at least three voters that includes this node",
            "List two data nodes and a free address of this machine in dLegerPeers or \
             controllerAddr (docs/guides/witness.md)",
        ));
    }
    Ok(())
}

pub(super) fn check_raft_timeouts(source: &Source<'_>, config: &Config) -> Result<(), ConfigError> {
    let ms = |d: Duration| d.as_millis();
    if config.election_min >= config.election_max {
        return Err(source.error(
            "raftElectionTimeoutMax",
            &format!(
                "raftElectionTimeoutMin ({} ms) is not below raftElectionTimeoutMax ({} ms)",
                ms(config.election_min),
                ms(config.election_max)
            ),
            "Make the maximum about twice the minimum, so that two nodes rarely start an election \
             at the same time",
        ));
    }
    if config.heartbeat * 2 > config.election_min {
        return Err(source.error(
            "raftHeartbeatInterval",
            &format!(
                "raftHeartbeatInterval ({} ms) is more than half of raftElectionTimeoutMin ({} ms)",
                ms(config.heartbeat),
                ms(config.election_min)
            ),
            "Set the interval to a third of the election timeout, so that one lost heartbeat does \
             not cause an election",
        ));
    }
    Ok(())
}

/// Sets the write front port, and verifies that the node's ports are all different.
pub(super) fn with_front_port(
    source: &Source<'_>,
    mut config: Config,
) -> Result<Config, ConfigError> {
    config.front_port = match (
        source.optional_number("writeFrontPort")?,
        config.listen_port,
    ) {
        (Some(port), _) => port,
        (None, u16::MAX) => {
            return Err(source.error(
                "listenPort",
                "listenPort=65535 leaves no port above it for the write front",
                "Use a smaller listenPort, or set writeFrontPort",
            ));
        }
        (None, listen) => listen + 1,
    };
    let peer = config.group.peers[&config.group.node]
        .rsplit_once(':')
        .and_then(|(_, port)| port.parse::<u16>().ok())
        .unwrap_or(0);
    let peers_key = match (&config.controllers, config.role) {
        (Some(_), None) => "controllerAddr",
        (_, Some(_)) => "haListenPort",
        (None, None) => "dLegerPeers",
    };
    let mut ports = vec![
        ("listenPort", config.listen_port),
        ("namesrvListenPort", config.namesrv_port),
        (peers_key, peer),
    ];
    if config.write_fronts {
        ports.insert(1, ("writeFrontPort", config.front_port));
    }
    if config.grpc.is_required {
        ports.push(("grpcServerPort", config.grpc.port));
    } else if ports.iter().any(|(_, port)| *port == config.grpc.port) {
        config.grpc.port = 0;
    }
    for (at, (key, port)) in ports.iter().enumerate() {
        let clash = ports[..at]
            .iter()
            .find(|(_, other)| *port != 0 && other == port);
        if let Some((other, _)) = clash {
            return Err(source.error(
                key,
                &format!("{key} and {other} both use port {port}"),
                &format!(
                    "Give each its own port (writeFrontPort is listenPort + 1 unless set); change \
                     {key} or {other}"
                ),
            ));
        }
    }
    Ok(config)
}

//! The checks of the node's ports, its peers and the group address.

use std::io;
use std::net::{TcpListener, TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

use quorumlog_api::reasons;
use quorumlog_broker::node::listeners::client_ports;
use quorumlog_client::Connector;
use quorumlog_client::status::GroupReport;
use quorumlog_config::{AddressCheck, Config, node_id};

use super::finding::{Finding, Level};
use crate::client::{Identity, probe};

pub(super) const TIMEOUT: Duration = Duration::from_secs(2);

pub(super) fn ports(config: &Config, group: Option<&GroupReport>) -> Finding {
    if let Some(own) = group.and_then(GroupReport::own) {
        let web = own
            .program
            .web
            .as_ref()
            .map_or("no web page".into(), |address| {
                format!("web page on {address}")
            });
        let level = Level::Warn.when(own.program.web.is_none() && config.web.is_some());
        return level.finding(
            "ports",
            format!("client port {}, {web}", config.listen_port),
            "Set metricsPromExporterPort to a free port",
        );
    }
    let mut bound: Vec<_> = client_ports(config)
        .into_iter()
        .map(|(key, port, _)| {
            (
                format!("{port} ({key})"),
                TcpListener::bind((config.bind_address, port)),
            )
        })
        .collect();
    let peers = config.peer_listen();
    if !peers.ends_with(":0") {
        bound.push((format!("{peers} (peer port)"), TcpListener::bind(&peers)));
    }
    if let Some(web) = &config.web
        && let Some(port) = web.port
    {
        bound.push((
            format!("{port} (metricsPromExporterPort)"),
            TcpListener::bind((web.host.as_str(), port)),
        ));
    }
    let taken: Vec<_> = bound
        .iter()
        .filter_map(|(port, bound)| Some(format!("{port}: {}", bound.as_ref().err()?)))
        .collect();
    if taken.is_empty() {
        Level::Ok.finding("ports", format!("all {} are free", bound.len()), "")
    } else {
        Level::Fail.finding(
            "ports",
            taken.join("; "),
            "Find the process that uses the port with `ss -ltnp`, or configure another port",
        )
    }
}

pub(super) fn peers(config: &Config, live: Option<&GroupReport>) -> Vec<Finding> {
    let is_silent = |name: &str| {
        let mut members = live.into_iter().flat_map(|group| &group.members);
        members.any(|member| node_id(&member.name) == node_id(name) && member.report.is_none())
    };
    let group = &config.group;
    let nodes = group.peers.iter().filter(|(node, _)| **node != group.node);
    // The read lease must cover a heartbeat interval and two round trips.
    let within = (config.election_max / 2).saturating_sub(config.heartbeat);
    let nodes = nodes.map(|(node, address)| (group.names[node].as_str(), address, within));
    let servers = config
        .name_servers
        .iter()
        .map(|address| ("name server", address, TIMEOUT));
    let look = |(name, address, within): (&str, &String, Duration)| match round_trip(address) {
        Ok(_) if is_silent(name) => Level::Warn.finding(
            "peer",
            format!("{name} at {address}: the port is open, but the node does not respond"),
            "Check that the node is not paused, and that no other process has its port",
        ),
        Ok(took) => {
            let fact = format!(
                "{name} at {address}: round trip {:.1} ms",
                took.as_secs_f64() * 1000.0
            );
            let advice = "Set raftHeartbeatInterval to twice the round-trip time, and the \
                          election timeouts to three and six times the interval";
            Level::Warn
                .when(took * 2 > within)
                .finding("peer", fact, advice)
        }
        Err(error) => Level::Warn.finding(
            "peer",
            format!("{name} at {address}: {error}"),
            "Start that server, or check the address and the firewall",
        ),
    };
    nodes.chain(servers).map(look).collect()
}

fn round_trip(address: &str) -> io::Result<Duration> {
    let mut outcome = Err(io::ErrorKind::NotFound.into());
    for address in address.to_socket_addrs()? {
        let started = Instant::now();
        outcome = outcome
            .or_else(|_| TcpStream::connect_timeout(&address, TIMEOUT).map(|_| started.elapsed()));
    }
    outcome
}

/// Probes the group address from this machine, if the node runs.
pub(super) fn group_address(config: &Config, live: Option<&GroupReport>) -> Option<Finding> {
    const CHECK: &str = "group address";
    let address = config
        .group_address
        .as_ref()
        .filter(|_| !config.is_remote())?;
    let (group, net) = live.zip(Identity::get().net_beside(config).ok())?;
    let probe = probe(&Connector::new(net, TIMEOUT), address, group);
    let (level, advice) = if config.address_check == AddressCheck::Off || config.is_witness {
        (
            Level::Warn,
            "Some load balancers refuse their own back ends, so run `quorumlog status` on the \
             machine of an application"
                .to_string(),
        )
    } else {
        (Level::Fail, reasons::restore_address().text)
    };
    let fact = format!("{address} from this machine: {probe}");
    Some(level.when(!probe.responds()).finding(CHECK, fact, &advice))
}

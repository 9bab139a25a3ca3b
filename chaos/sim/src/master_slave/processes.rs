//! The processes of the master/slave simulation: `quorumlog serve` and `quorumlog namesrv`, each
//! without its command line and its production listener.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use quorumlog::config::{Config, NameServerConfig};
use quorumlog::protocol::frame::Frame;
use quorumlog::server::name_server::Service;
use quorumlog_raft::Committed;
use tokio::io::split;
use tokio::sync::oneshot;

use super::clients::{Observation, Observations, messages_in};
use super::plan::{Machine, Mode, Plan};
use crate::host::DIR;
use crate::host::broker::serve_connection;
use crate::host::process::{CLIENT_PORT, OnApply, SLOW_HEARTBEATS, serve};
use crate::host::tcp::Interface;

pub(super) const BROKER_NAME: &str = "sim";
pub(super) const NAME_SERVER_PORT: u16 = 9876;
pub(super) const HA_PORT: u16 = 10912;
/// Offset of the wall clocks in milliseconds. It moves them past 2026, where offset epochs begin.
pub(super) const CLOCK_OFFSET_MS: i64 = 100_000_000_000;

/// Value of `brokerRole` in a broker's configuration file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConfiguredRole {
    /// The master role of the group's [`Mode`].
    Master,
    /// `ASYNC_MASTER`, with the other keys of the group's [`Mode`] left in the file.
    AsyncMaster,
    Slave,
}

/// Returns the configuration of the broker on `machine`.
pub(super) fn config(
    plan: &Plan,
    machine: Machine,
    ip: IpAddr,
    role: ConfiguredRole,
    name_servers: &[SocketAddr],
) -> Config {
    let (role, id) = match (role, plan.mode) {
        (ConfiguredRole::Slave, _) => ("SLAVE", machine + 1),
        (ConfiguredRole::AsyncMaster, _) | (_, Mode::Async) => ("ASYNC_MASTER", 0),
        (ConfiguredRole::Master, _) => ("SYNC_MASTER", 0),
    };
    let counts = |total| format!("totalReplicas={total}\ninSyncReplicas=2\n");
    let policy = match plan.mode {
        Mode::Sync | Mode::Async => String::new(),
        Mode::Quorum(total) => counts(total),
        Mode::Adaptive => counts(3) + "enableAutoInSyncReplicas=true\nminInSyncReplicas=1\n",
    };
    let name_servers = Vec::from_iter(name_servers.iter().map(SocketAddr::to_string));
    let text = format!(
        "brokerName={BROKER_NAME}\nbrokerRole={role}\nbrokerId={id}\n{policy}brokerIP1={ip}\n\
         listenPort={CLIENT_PORT}\nhaListenPort={HA_PORT}\nnamesrvListenPort=0\nnamesrvAddr={}\n\
         storePathRootDir={DIR}\nflushDiskType=SYNC_FLUSH\nslaveReadEnable={}\n\
         adminWhitelist=10.0.0.0/8\n{SLOW_HEARTBEATS}",
        name_servers.join(";"),
        plan.slave_reads,
    );
    let mut config = Config::parse(&text, "sim").expect("the generated configuration is valid");
    // This value is below the minimum that the parser accepts.
    config.segment_bytes = plan.segment_bytes;
    // `deleteWhen` uses the time zone of the real machine, which would break determinism.
    config.retention.delete_hours.clear();
    config
}

/// Returns the function that reports the messages in each entry that `broker` applies.
pub(super) fn observe_applied(broker: Machine, observations: Observations) -> OnApply {
    Box::new(move |entry: &Committed| {
        for message in messages_in(&entry.payload) {
            let term = entry.id.term;
            observations.push(Observation::Applied {
                broker,
                term,
                message,
            });
        }
    })
}

/// Runs a name server until its process is killed.
pub(super) async fn name_server(interface: Interface) {
    let keys =
        format!("listenPort={NAME_SERVER_PORT}\npeerWhitelist=0.0.0.0/0\ntls.server.mode=disabled");
    let config = NameServerConfig::parse(&keys, "namesrv.conf").expect("the keys are valid");
    let service = Arc::new(Service::new(&config).expect("the name server reads no file"));
    let clients = serve(
        &interface,
        NAME_SERVER_PORT,
        |connection, client, stream| {
            let (answering, closing) = (service.clone(), service.clone());
            let answer = move |frame: Frame| {
                let (reply, replied) = oneshot::channel();
                let is_oneway = frame.header.is_oneway();
                let answer = answering.answer_on(connection, client, frame);
                if !is_oneway {
                    drop(reply.send(answer));
                }
                replied
            };
            let (read, write) = split(stream);
            let served = serve_connection(read, write, answer);
            async move {
                served.await;
                closing.connection_closed(connection);
            }
        },
    );
    tokio::select! {
        biased;
        error = clients => panic!("the name server's port failed: {error}"),
        never = service.expire_brokers() => match never {},
    }
}

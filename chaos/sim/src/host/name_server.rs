//! The process of `quorumlog namesrv`, without its command line.

use std::sync::Arc;

use quorumlog_broker::server::name_server::Service;
use quorumlog_config::NameServerConfig;

use super::process::ACCESS_KEYS;
use super::tcp::Interface;

pub(crate) const NAME_SERVER_PORT: u16 = 9876;

/// Runs a name server until its process is killed.
pub(crate) async fn run(interface: Interface) {
    let keys = format!("listenPort={NAME_SERVER_PORT}\n{ACCESS_KEYS}");
    let config = NameServerConfig::parse(&keys, "namesrv.conf").expect("the keys are valid");
    let service = Arc::new(Service::new(&config).expect("the name server reads no file"));
    let listener = interface.bind(NAME_SERVER_PORT).expect("the port is free");
    service.serve(Box::new(listener)).await;
    panic!("the name server's port failed");
}

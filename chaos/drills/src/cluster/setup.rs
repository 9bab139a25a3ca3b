//! Settings from which a cluster is started.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::{Broker, ClusterError, Launch, Network, Site};
use crate::history::Recorder;

/// The broker name of every test group.
pub const BROKER: &str = "broker-a";

/// The settings of one cluster.
#[derive(Clone, Debug)]
pub struct Setup {
    /// Path of the server binary.
    pub server: PathBuf,
    /// Directory for configuration files, logs, and data directories not listed in `stores`.
    pub dir: PathBuf,
    /// Configuration keys and values that add to or replace the defaults.
    pub overrides: Vec<(String, String)>,
    /// Data directories, by node index.
    pub stores: Vec<PathBuf>,
    /// Launch settings, by node index.
    pub launch: Vec<Launch>,
    /// Index of the node that is a witness, if any.
    pub witness: Option<usize>,
    /// Recorder for process starts and exits.
    pub recorder: Option<Arc<Recorder>>,
}

impl Setup {
    /// Creates the default settings for the binary `server`, with all files under `dir`.
    pub fn new(server: &Path, dir: &Path) -> Setup {
        Setup {
            server: server.to_owned(),
            dir: dir.to_owned(),
            overrides: Vec::new(),
            stores: Vec::new(),
            launch: Vec::new(),
            witness: None,
            recorder: None,
        }
    }

    /// Returns the overriding value of a configuration key, if there is one.
    pub fn value(&self, key: &str) -> Option<&str> {
        let mut lines = self.overrides.iter().rev();
        lines
            .find(|(name, _)| name == key)
            .map(|(_, value)| &**value)
    }

    /// Overrides a configuration key.
    pub fn with(mut self, key: &str, value: &str) -> Setup {
        self.overrides.push((key.to_owned(), value.to_owned()));
        self
    }
}

/// Creates the data directory and the configuration file of node `at`.
pub(super) fn prepare(site: &Site, at: usize, setup: &Setup) -> Result<Broker, ClusterError> {
    let address = SocketAddr::new(site.address(at), site.first_port(at));
    let mut broker = Broker::new(&setup.dir, &format!("n{at}"), address);
    broker.store = setup.stores.get(at).unwrap_or(&broker.store).clone();
    broker.launch = setup.launch.get(at).cloned().unwrap_or_default();
    fs_err::create_dir_all(&broker.store)?;
    let mut keys = configuration(site, at, &broker.store, setup);
    if setup.witness == Some(at) {
        broker.is_witness = true;
        keys.insert("witness".to_owned(), "true".to_owned());
    }
    let lines = keys.iter().map(|(key, value)| format!("{key}={value}\n"));
    fs_err::write(&broker.file, lines.collect::<String>())?;
    Ok(broker)
}

fn configuration(site: &Site, at: usize, store: &Path, setup: &Setup) -> BTreeMap<String, String> {
    let peers: Vec<String> = (0..site.nodes())
        .map(|at| format!("n{at}-{}:{}", site.address(at), site.first_port(at) + 4))
        .collect();
    let port = site.first_port(at);
    let bind_address = site.network().map_or("127.0.0.1", |_| "0.0.0.0");
    let usual = [
        ("brokerClusterName", "DefaultCluster".to_owned()),
        ("brokerName", BROKER.to_owned()),
        ("brokerIP1", site.address(at).to_string()),
        ("bindAddress", bind_address.to_owned()),
        ("listenPort", port.to_string()),
        ("namesrvListenPort", (port + 3).to_string()),
        ("storePathRootDir", store.display().to_string()),
        ("enableDLegerCommitLog", "true".to_owned()),
        ("dLegerGroup", BROKER.to_owned()),
        ("dLegerPeers", peers.join(";")),
        ("dLegerSelfId", format!("n{at}")),
        ("clientWhitelist", format!("{}/24", Network::CLIENTS)),
        ("adminWhitelist", Network::CLIENTS.to_string()),
        ("slaveReadEnable", "true".to_owned()),
        // With deduplication, the checker can require that each key is stored only once.
        ("brokerDeduplication", "true".to_owned()),
        // Make the node independent of how full the host's disk is.
        ("cleanFileForciblyEnable", "false".to_owned()),
        ("diskSpaceWarningLevelRatio", "100".to_owned()),
    ];
    let usual = usual.map(|(key, value)| (key.to_owned(), value));
    usual.into_iter().chain(setup.overrides.clone()).collect()
}

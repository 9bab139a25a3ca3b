//! The parameters of a site failover, and the configurations of its nodes.

use quorumlog_config::Config;
use quorumlog_drills::rng::Rng;

use crate::host::process::{SLOW_HEARTBEATS, broker_config};
use crate::host::tcp::Machine;
use crate::member::address;
use crate::plan::{between, pick};

pub(super) const OLD: [Machine; 3] = [0, 1, 2];
pub(super) const NEW: [Machine; 3] = [3, 4, 5];
/// The machine of the remote replica, of the rehearsal, and of the new group's founder.
pub(super) const REMOTE: Machine = NEW[0];
pub(super) const REHEARSAL_DIR: &str = "/rehearsal";
const PEER_PORT: u16 = 40911;
const SEGMENT_BYTES: u64 = 64 << 10;

/// The state of the old site when the sites can reach each other again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OldSite {
    /// The nodes have never stopped.
    Running,
    /// The nodes start after a power loss.
    Starting,
    /// As `Starting`, but the first node has an empty disk.
    PartlyEmpty,
    /// The first node was recovered too, as a later generation.
    Rival,
}

/// The parameters of one run.
#[derive(Clone, Debug)]
pub struct Plan {
    pub(super) seed: u64,
    pub(super) old_site: OldSite,
    /// Length of each phase with faults, in milliseconds.
    pub(super) faults_ms: u64,
    has_witness: bool,
    /// The peer port of the remote replica. If it is the voters' port, the old site dials the
    /// rehearsal and the founder.
    remote_port: u16,
}

/// Returns the peer address of a voter.
pub(super) fn peer_address(machine: Machine) -> String {
    format!("{}:{PEER_PORT}", address(machine).ip())
}

impl Plan {
    /// Derives a plan in which each phase with faults takes up to `seconds`.
    pub fn new(seed: u64, seconds: u64) -> Plan {
        use OldSite::*;
        let rng = &mut Rng::new(seed);
        Plan {
            seed,
            old_site: *pick(&[Running, Starting, PartlyEmpty, Rival], rng),
            faults_ms: between(rng, 0..1 + seconds * 1000),
            has_witness: rng.percent(50),
            remote_port: *pick(&[PEER_PORT, 10912, 10912], rng),
        }
    }

    /// Returns the configuration of `machine` in a group of `voters`. Any other machine is a remote
    /// replica. All groups use the same node ids.
    pub(super) fn config(&self, machine: Machine, voters: &[Machine]) -> Config {
        let peers = voters.iter().enumerate();
        let peers: Vec<String> = peers
            .map(|(id, voter)| format!("n{id}-{}", peer_address(*voter)))
            .collect();
        let role = match voters.iter().position(|voter| *voter == machine) {
            Some(2) if self.has_witness => "dLegerSelfId=n2\nwitness=true".to_string(),
            Some(id) => format!("dLegerSelfId=n{id}\nnamesrvListenPort=9876"),
            None => format!(
                "asyncLearner=true\nhaListenPort={}\nnamesrvAddr={}:9876;{}:9876",
                self.remote_port,
                address(voters[0]).ip(),
                address(voters[1]).ip()
            ),
        };
        let keys = format!(
            "{SLOW_HEARTBEATS}enableDLegerCommitLog=true\ndLegerGroup=sim\ndLegerPeers={}\n\
             writeFronts=false\nautoCreateTopicEnable=false\n{role}\n",
            peers.join(";")
        );
        broker_config(address(machine).ip(), SEGMENT_BYTES, &keys)
    }
}

//! The broker layer of a witness, which only reports its status and its system time.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quorumlog_api::{ClientRequest, Failure, NodeReportRequest};
use quorumlog_client::status::{GroupReport, NodeReport, ProgramReport, Tail};
use quorumlog_config::Config;
use quorumlog_limits::Limits;
use quorumlog_protocol::body::runtime_info;
use quorumlog_protocol::codes::response;
use quorumlog_protocol::frame::Reply;
use quorumlog_raft::{Group, NodeId, NodeName, PeerService, Role, Status};
use quorumlog_runtime::tasks::Tasks;
use tokio::sync::watch;
use tokio::time::sleep;

use super::report;
use super::runtime_info::process_table;
use crate::routing::consistency::verdict::has_caught_up;
use crate::routing::witness::{ask_peers, not_served, serve_peer};

/// The number of seconds over which the growth of the tail is measured.
const GROWTH_SECONDS: usize = 30;

/// A running witness.
pub(crate) struct Witness {
    pub config: Config,
    /// The configuration after the last reload.
    pub loaded: watch::Sender<Arc<Config>>,
    pub group: Group,
    pub limits: Arc<Limits>,
    /// The address of the HTTP port, if it is open.
    pub web: OnceLock<SocketAddr>,
    boot_ms: i64,
    /// The size of the tail in bytes at intervals of one second, oldest first.
    sizes: Mutex<VecDeque<u64>>,
    /// Locked during [`Witness::data_addresses`], so that strangers cannot flood the data nodes.
    address_lookup: tokio::sync::Mutex<()>,
}

/// The Raft group's handler for peer calls. It rejects calls until the witness has started.
#[derive(Default)]
pub(crate) struct WitnessSlot(OnceLock<Weak<Witness>>);

impl PeerService for WitnessSlot {
    fn call(&self, _: NodeId, request: Bytes) -> BoxFuture<'static, Bytes> {
        let witness = self.0.get().and_then(Weak::upgrade);
        Box::pin(async move {
            let Some(witness) = witness else {
                return not_served();
            };
            let report = async {
                serde_json::to_string(&witness.report().await).expect("a report is valid JSON")
            };
            serve_peer(&witness.group, request, report).await
        })
    }
}

impl Witness {
    /// Creates the witness, directs the calls of `slot` to it, and adds its task to `tasks`.
    pub fn start(config: Config, group: Group, slot: &WitnessSlot, tasks: &Tasks) -> Arc<Witness> {
        let witness = Arc::new(Witness {
            limits: Arc::new(Limits::new(&config.limits.values())),
            web: OnceLock::new(),
            loaded: watch::Sender::new(Arc::new(config.clone())),
            boot_ms: group.env().clock.wall_ms(),
            sizes: Mutex::default(),
            address_lookup: tokio::sync::Mutex::new(()),
            config,
            group,
        });
        slot.0.get_or_init(|| Arc::downgrade(&witness));
        tasks.spawn("sample the tail", witness.clone().sample());
        witness
    }

    async fn sample(self: Arc<Self>) {
        loop {
            sleep(Duration::from_secs(1)).await;
            let bytes = tail_bytes(&self.group.status().await);
            let mut sizes = self.sizes.lock();
            if sizes.len() > GROWTH_SECONDS {
                sizes.pop_front();
            }
            sizes.push_back(bytes);
        }
    }

    /// Builds this node's report.
    pub async fn report(&self) -> NodeReport {
        let status = self.group.status().await;
        let is_passing = status.role == Role::Leader;
        let status = without_leadership(status);
        let available_bytes = match status.disk_full {
            true => 0,
            false => self.group.disk_available(),
        };
        let (sizes, segment_bytes) = (self.sizes.lock(), self.config.segment_bytes);
        let base = report::of_process(&self.config, &self.group, &status);
        NodeReport {
            label: NodeName(status.node).to_string(),
            settings: self.loaded.borrow().compared_values(),
            ready: has_caught_up(status.ready, self.group.progress(), false),
            witness: Some(Tail {
                bytes: tail_bytes(&status),
                available_bytes,
                seconds_left: seconds_left(&sizes, segment_bytes, available_bytes),
                is_passing,
            }),
            program: ProgramReport {
                web: self.web.get().map(ToString::to_string),
                started_ms: self.boot_ms,
                ..base.program
            },
            ..base
        }
    }

    async fn group_report(&self) -> GroupReport {
        let request = ClientRequest::NodeReport(NodeReportRequest);
        let others = ask_peers(&self.group, &self.limits, request).await;
        let reports = report::collect(others, self.report().await);
        report::of_members(&self.config, &self.group, None, &reports)
    }

    /// Returns the client addresses of the data nodes of this site that respond within 500 ms.
    pub async fn data_addresses(&self) -> BTreeMap<NodeId, String> {
        let _lookup = self.address_lookup.lock().await;
        let group = self.group_report().await;
        let mut addresses = BTreeMap::new();
        for node in self.group.others() {
            let name = NodeName(node).to_string();
            let report = group.reports().find(|report| report.name == name);
            let report = report.filter(|report| report.witness.is_none() && !report.is_remote);
            addresses.extend(report.map(|report| (node, report.address.clone())));
        }
        addresses
    }

    /// Responds to `GET_BROKER_RUNTIME_INFO`. `of` is the value of the field `report`.
    pub async fn runtime_info(&self, of: Option<&str>) -> Result<Reply, Failure> {
        if let Some(of) = of {
            return report::select(of, self.report(), self.group_report()).await;
        }
        let status = without_leadership(self.group.status().await);
        let mut table = process_table(&self.config, self.boot_ms, &status);
        table.insert("brokerActive".into(), false.to_string());
        table.insert("witness".into(), true.to_string());
        table.insert("witnessTailBytes".into(), tail_bytes(&status).to_string());
        Ok(Reply::new(response::SUCCESS).with_body(runtime_info(&table)))
    }
}

/// Returns the status to report. A leading witness accepts no write, so it reports no leader.
fn without_leadership(mut status: Status) -> Status {
    if status.role == Role::Leader {
        status.role = Role::Follower;
        status.leader = None;
        status.ready = false;
    }
    status
}

fn tail_bytes(status: &Status) -> u64 {
    status.end_position.saturating_sub(status.first_position)
}

/// Returns the time in which a tail with the recent `sizes` uses the available space, or `None` if
/// the tail does not grow. Only whole segments are deleted, so two segments are no growth.
fn seconds_left(sizes: &VecDeque<u64>, segment_bytes: u64, available_bytes: u64) -> Option<u64> {
    let last = sizes.back().filter(|last| **last > 2 * segment_bytes)?;
    let (grown, seconds) = (last.checked_sub(sizes[0])?, sizes.len() as u64 - 1);
    available_bytes.saturating_mul(seconds).checked_div(grown)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_tail_that_grows_beyond_two_segments_has_a_deadline() {
        for (sizes, expected) in [
            (vec![], None),
            (vec![500], None),
            (vec![0, 100, 200], None),
            (vec![500, 500], None),
            (vec![900, 500], None),
            (vec![200, 250, 300], Some(20)),
        ] {
            let sizes = VecDeque::from(sizes);
            assert_eq!(seconds_left(&sizes, 100, 1000), expected, "{sizes:?}");
        }
    }
}

//! Settings, members and leadership of a broker group.

use quorumlog_config::live::OVERRIDDEN;
use quorumlog_config::raw_properties;
use quorumlog_protocol::codes::request as code;
use quorumlog_raft::NodeId;

use crate::rocketmq::BrokerConf;
use crate::{Call, ClientError, RawRequest, RawResponse};

/// The settings of one node, as texts of Java properties.
#[derive(Clone, Debug)]
pub struct SettingTexts {
    /// The values in effect.
    pub effective: String,
    /// The keys that were set at run time, each with the value of the file or the default.
    pub overridden: String,
}

/// Parses the configuration of a broker or a name server. RocketMQ does not escape its values.
pub(super) fn conf(response: RawResponse) -> Result<BrokerConf, ClientError> {
    let text = String::from_utf8_lossy(&response.success()?.body).replace('\\', "\\\\");
    Ok(BrokerConf(raw_properties(&text).unwrap_or_default()))
}

/// Requests the configuration of a broker. Every node responds, also without a leader.
pub fn broker_conf() -> Call<BrokerConf> {
    Call::new(RawRequest::new(code::GET_BROKER_CONFIG), conf)
}

/// Requests the settings of a quorumlog node, and their changes at run time.
pub fn settings() -> Call<SettingTexts> {
    let request = RawRequest::new(code::GET_BROKER_CONFIG).with(OVERRIDDEN, true);
    Call::new(request, |reply| {
        let reply = reply.success()?;
        Ok(SettingTexts {
            effective: String::from_utf8_lossy(&reply.body).into_owned(),
            overridden: reply.ext.text(OVERRIDDEN).unwrap_or_default().to_string(),
        })
    })
}

/// Changes settings of a quorumlog group, or of one RocketMQ broker. `changes` are Java properties.
pub fn change_settings(changes: String) -> Call<()> {
    Call::plain(RawRequest::new(code::UPDATE_BROKER_CONFIG).with_body(changes))
}

/// Starts the deletion of expired messages.
pub fn delete_expired() -> Call<()> {
    Call::plain(RawRequest::new(code::DELETE_EXPIRED_COMMITLOG))
}

/// Removes a stopped slave or learner.
pub fn remove_replica(broker_id: u64) -> Call<()> {
    let request = RawRequest::new(code::CONTROLLER_CLEAN_BROKER_DATA);
    Call::plain(request.with("brokerControllerIdsToClean", broker_id))
}

/// Moves the leadership. The result is the new leader, if the response names it.
pub fn transfer_leadership(to: NodeId) -> Call<Option<NodeId>> {
    let request = RawRequest::new(code::CONTROLLER_ELECT_MASTER).with("brokerId", to);
    Call::new(request, |reply| {
        let winner = reply.success()?.number("masterBrokerId");
        Ok(winner.ok().map(|id| id as NodeId))
    })
}

/// Begins or ends the maintenance of a node, such as `n1`.
pub fn set_maintenance(node: &str, begins: bool) -> Call<()> {
    Call::plain(
        RawRequest::new(code::SET_MAINTENANCE)
            .with("node", node)
            .with("begins", begins),
    )
}

/// Adds or removes a voter. The result lists the voters, as in `voters: n0 n1 n2`.
pub fn set_voter(node: &str, votes: bool) -> Call<String> {
    let request = RawRequest::new(code::SET_VOTER)
        .with("node", node)
        .with("votes", votes);
    Call::new(request, |reply| Ok(reply.success()?.remark))
}

/// Raises the format level of a group.
pub fn finalize_upgrade(level: u16) -> Call<()> {
    Call::plain(RawRequest::new(code::FINALIZE_UPGRADE).with("level", level))
}

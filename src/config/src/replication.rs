//! Derives the replication mode from the keys of DLedger, controller and master/slave mode.

use super::acks::{self, AckPolicy};
use super::controller::{self, LocalMachine};
use super::durability_settings::{self, Shape};
use super::group::{self, MainSite, MembershipConfig};
use super::pair::{self, BrokerRole};
use super::read::{ConfigError, Source};

/// The part of a [`Config`](super::Config) that depends on the replication mode.
pub(super) struct Replication {
    pub shape: Shape,
    pub group: MembershipConfig,
    pub role: Option<BrokerRole>,
    pub controllers: Option<String>,
    pub main_site: Option<MainSite>,
    pub preferred_leaders: String,
    pub acks: AckPolicy,
}

impl Replication {
    pub fn read(
        source: &Source<'_>,
        broker_name: &str,
        broker_host: &str,
        machine: &dyn LocalMachine,
        warnings: &mut Vec<String>,
    ) -> Result<Replication, ConfigError> {
        let is_controller_mode = source.flag("enableControllerMode")?;
        let elects_leader = is_controller_mode || source.flag("enableDLegerCommitLog")?;
        let is_remote = source.flag("asyncLearner")?;
        let (group, controllers) = if is_controller_mode {
            let (group, controllers) = controller::read(source, broker_name, machine, warnings)?;
            (group, Some(controllers))
        } else if is_remote {
            (None, None)
        } else {
            (Some(group::read(source, broker_name, warnings)?), None)
        };
        let role = if elects_leader {
            group.is_none().then_some(BrokerRole::Learner)
        } else {
            pair::read(source, warnings)?
        };
        let group = match group.filter(|_| role.is_none()) {
            Some(group) => group,
            None => pair::group(source, broker_name, broker_host)?,
        };
        let voters = controllers.as_deref().map(controller::voters);
        let main_site = is_remote
            .then(|| group::main_site(source, broker_name, voters.clone(), warnings))
            .transpose()?;
        let voters = main_site.clone().map(|site| site.voters).or(voters);
        let voters = voters.as_ref().unwrap_or(&group.peers).len();
        if is_controller_mode {
            group::warn_of_even_voter_count(source, "controllerAddr", voters, warnings);
        }
        let shape = match (elects_leader, role) {
            (true, None) => Shape::Group,
            (true, Some(_)) => Shape::Learner,
            (false, Some(_)) => Shape::Pair,
            (false, None) => Shape::Single,
        };
        durability_settings::check(source, shape, warnings)?;
        let acks = match shape {
            Shape::Group | Shape::Learner => acks::read(source, voters, warnings)?,
            Shape::Pair => acks::read_master_slave(source, warnings)?,
            Shape::Single => AckPolicy::default(),
        };
        Ok(Replication {
            preferred_leaders: group::preferred_leaders(source, &group.peers, warnings)?,
            shape,
            group,
            role,
            controllers,
            main_site,
            acks,
        })
    }
}

//! Lists the accounts of one broker.

use std::collections::BTreeMap;

use quorumlog_client::{Call, Connector, admin};
use quorumlog_protocol::access::plain;
use quorumlog_protocol::access::wire::{self, AclInfo};

use super::decide::{ACL_1, AUTHENTICATION, AUTHORIZATION, Listed};
use crate::broker::Broker;
use crate::error::MoveError;

#[derive(Default)]
pub(super) struct Table {
    pub users: BTreeMap<String, Listed>,
    /// The rights of ACL 1.0 that have no equivalent.
    pub warnings: Vec<String>,
    pub has_whitelists: bool,
}

/// Returns the accounts. Those of a quorumlog group have passwords only with `trusted`.
pub(super) async fn table(
    broker: &Broker,
    trusted: Option<&Connector>,
) -> Result<Table, MoveError> {
    let table = match broker.conf.is_on(ACL_1) && !broker.conf.is_on(AUTHENTICATION) {
        true => plain_table(broker).await,
        false => user_table(broker, trusted).await,
    };
    table.map_err(|cause| MoveError::HiddenAccounts(Box::new(cause)))
}

async fn user_table(broker: &Broker, trusted: Option<&Connector>) -> Result<Table, MoveError> {
    let is_native = broker.is_quorumlog();
    let mut table = Table::default();
    for info in ask_privately(broker, &admin::users(true), trusted).await? {
        let name = info.username.clone().unwrap_or_default();
        table.users.insert(
            name,
            Listed {
                info,
                acl: AclInfo::default(),
                is_native,
            },
        );
    }
    // Without a provider, RocketMQ responds to the request for policies with an error.
    let conf = &broker.conf;
    if is_native
        || conf.is_on(AUTHORIZATION)
        || conf.value("authorizationMetadataProvider").is_some()
    {
        for acl in broker.ask(&admin::acls()).await? {
            // A policy without a user grants nothing.
            let name = wire::user_of(&acl.subject).ok();
            if let Some(listed) = name.and_then(|name| table.users.get_mut(name)) {
                listed.acl.policies.extend(acl.policies);
            }
        }
    }
    Ok(table)
}

async fn plain_table(broker: &Broker) -> Result<Table, MoveError> {
    let text = broker.ask(&admin::plain_acl()).await?;
    // JSON is a subset of YAML.
    let converted = plain::convert(&text).map_err(|why| broker.malformed(why))?;
    let users = converted.accounts.into_iter().map(|account| {
        let listed = Listed {
            info: account.info(),
            acl: AclInfo::of(&account.name, &account.policies, ""),
            is_native: true,
        };
        (account.name, listed)
    });
    Ok(Table {
        users: users.collect(),
        warnings: converted.warnings,
        has_whitelists: converted.has_whitelists,
    })
}

/// Sends a request that carries or returns a password, through `trusted` if possible.
pub(super) async fn ask_privately<T>(
    broker: &Broker,
    call: &Call<T>,
    trusted: Option<&Connector>,
) -> Result<T, MoveError> {
    match trusted.filter(|_| broker.is_quorumlog()) {
        Some(connector) => connector
            .ask(&broker.address, call)
            .await
            .map_err(MoveError::at(&broker.address)),
        None => broker.ask(call).await,
    }
}

//! Lists the accounts of one broker.

use std::collections::BTreeMap;

use quorumlog_client::{Connector, Request, Response};
use quorumlog_protocol::access::plain;
use quorumlog_protocol::access::wire::{self, AclInfo, UserInfo};
use quorumlog_protocol::codes::request as code;
use serde::de::DeserializeOwned;

use super::decide::{ACL_1, AUTHENTICATION, AUTHORIZATION, Listed};
use crate::broker::Broker;
use crate::error::MoveError;

/// The request for the content of `plain_acl.yml`. quorumlog does not serve it.
const GET_BROKER_CLUSTER_ACL_CONFIG: i32 = 54;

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
    let request = Request::new(code::AUTH_LIST_USER).with(wire::WITH_PASSWORDS, true);
    let reply = call_privately(broker, &request, trusted).await?;
    let mut table = Table::default();
    for info in decode::<Vec<UserInfo>>(broker, &reply)? {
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
        let reply = broker.call(&Request::new(code::AUTH_LIST_ACL)).await?;
        for acl in decode::<Vec<AclInfo>>(broker, &reply)? {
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
    let reply = broker
        .call(&Request::new(GET_BROKER_CLUSTER_ACL_CONFIG))
        .await?;
    // JSON is a subset of YAML.
    let converted = plain::convert(&String::from_utf8_lossy(&reply.body))
        .map_err(|why| broker.malformed(why))?;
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
pub(super) async fn call_privately(
    broker: &Broker,
    request: &Request,
    trusted: Option<&Connector>,
) -> Result<Response, MoveError> {
    match trusted.filter(|_| broker.is_quorumlog()) {
        Some(connector) => connector
            .call(&broker.address, request)
            .await
            .map_err(MoveError::at(&broker.address)),
        None => broker.call(request).await,
    }
}

/// Decodes a body, which is empty if the broker has found nothing.
pub(super) fn decode<T: DeserializeOwned + Default>(
    broker: &Broker,
    reply: &Response,
) -> Result<T, MoveError> {
    if reply.body.is_empty() {
        return Ok(T::default());
    }
    // The parser's message could quote a password.
    reply
        .json()
        .map_err(|_| broker.malformed("not a list of accounts"))
}

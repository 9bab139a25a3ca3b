//! The name server's request table and its handlers.
//!
//! Each request code has one row. The rows are grouped by what they require of the host.

use std::collections::BTreeSet;

use quorumlog_api::{Cause, ClientResponse, Failure, Listener, Outcome, RequestKind, RouteRequest};
use quorumlog_config::live::Values;
use quorumlog_protocol::body::{RegisteredTopics, cluster_info, topic_list, with_bare_ids};
use quorumlog_protocol::codes::{request as code, response};
use quorumlog_protocol::frame::Reply;
use quorumlog_protocol::permission::{PERM_READ, PERM_READ_WRITE};
use quorumlog_raft::WriteKind;
use quorumlog_store::Command;
use serde::de::DeserializeOwned;
use serde_json::json;
use tokio::time::Instant;

use super::claims::NameClaim;
use super::registry::{Registrant, TopicRange};
use super::rule::{LEADER_ID, group_of};
use super::server::NameServer;
use super::{Naming, key_values, local_group};
use crate::handlers::context::errors::truncate_for_remark;
use crate::routing::endpoint::{Audience, Endpoint, Placement, Prepared, admin, needs};
use crate::routing::request::Request;

/// Extension field of a registration that sets [`Registrant::lists_all_topics`].
pub(crate) const ALL_TOPICS: &str = "allTopics";
/// Extension fields of a registration that set [`Registrant::range`].
pub(crate) const TOPICS_FROM: &str = "topicsFrom";
pub(crate) const TOPICS_BEFORE: &str = "topicsBefore";
/// Extension field of a registration that sets [`Registrant::lost_majority`].
pub(crate) const LOST_MAJORITY: &str = "lostMajority";
/// Extension field of a registration that sets [`Registrant::group_address`].
pub(crate) const GROUP_ADDRESS: &str = "groupAddress";
/// Extension field of a registration that sets [`Registrant::is_listed`].
pub(crate) const LISTED: &str = "listed";
/// Extension field of a registration with [`Registrant::membership`] as JSON.
pub(crate) const MEMBERSHIP: &str = "membership";
/// Extension field of `QUERY_DATA_VERSION` with a [`NameClaim`] as JSON.
pub(crate) const CLAIM: &str = "claim";
/// Extension field of the reply to a claim, with the description of a conflict.
pub(crate) const CONFLICT: &str = "conflict";
/// The maximum length of a field with JSON, in bytes.
const JSON_FIELD_BYTES_MAX: usize = 16 * 1024;
/// Extension field of the reply to `QUERY_DATA_VERSION`, which RocketMQ's name server does not
/// send.
pub(crate) const IS_QUORUMLOG: &str = "quorumlog";
/// Extension field of a request for the cluster table. The caller accepts an incomplete table.
pub(crate) const ALLOWS_PARTIAL: &str = "allowsPartial";
/// Extension field of a request for the cluster table, with a broker name. The reply has the field
/// if that name has had a replica.
pub(crate) const WAS_REPLICATED: &str = "wasReplicated";
/// Extension field of the cluster table with the local group's gRPC addresses, separated by commas.
/// The reply has the field only if the request has it.
pub(super) const GRPC_ADDRESSES: &str = "grpcAddresses";
/// Extension field with the reachable addresses among [`GRPC_ADDRESSES`].
pub(super) const GRPC_REACHABLE: &str = "grpcReachable";
/// Extension field of the cluster table with the broker name of a built-in name server's group. The
/// reply has the field only if the request has it.
pub(super) const LOCAL_GROUP: &str = "localGroup";
/// Extension field of the cluster table that lists the lost broker groups, separated by commas.
const LOST_BROKERS: &str = "lostBrokers";

/// Returns the requests that every name server answers.
pub(crate) fn common_endpoints<N: NameServer>() -> &'static [Endpoint<N>] {
    const {
        &[
            Endpoint::read(
                RequestKind::QueryRoute,
                Placement::ThisNode,
                Audience::Client(needs::client),
                &|server, request| Box::pin(async move { topic_route(server, request.payload()) }),
            )
            .refusing(&fail_over),
            admin!(GET_BROKER_CLUSTER_INFO => read cluster_table, Client(login), ThisNode)
                .refusing(&fail_over),
            admin!(GET_ALL_TOPIC_LIST_FROM_NAMESERVER => read all_topics,
                Observer(list_topics), FreshOrLastKnown)
            .expensive()
            .refusing(&fail_over),
            admin!(GET_NAMESRV_CONFIG => read config, Observer(get_cluster), ThisNode),
            admin!(DELETE_TOPIC_IN_NAMESRV => read delete_topic, Admin(delete_topic), ThisNode),
            permission_endpoint(code::WIPE_WRITE_PERM_OF_BROKER),
            permission_endpoint(code::ADD_WRITE_PERM_OF_BROKER),
            admin!(GET_TOPICS_BY_CLUSTER => read topics_of_cluster,
                Observer(list_topics), ThisNode)
            .expensive()
            .refusing(&fail_over),
            admin!(GET_SYSTEM_TOPIC_LIST_FROM_NS => read system_topics,
                Observer(list_topics), ThisNode),
            admin!(REGISTER_BROKER => read register, Peer, ThisNode),
            admin!(UNREGISTER_BROKER => read unregister, Peer, ThisNode),
            admin!(BROKER_HEARTBEAT => read heartbeat, Peer, ThisNode),
            admin!(QUERY_DATA_VERSION => read data_version, Peer, ThisNode),
        ]
    }
}

/// The requests that only a host with a local group answers.
pub(crate) const LOCAL_GROUP_ENDPOINTS: &[Endpoint<Naming>] = &[
    admin!(GET_KV_CONFIG => read key_values::get, Observer(get_cluster), FreshRead),
    admin!(GET_KVLIST_BY_NAMESPACE => read key_values::list, Observer(get_cluster), FreshRead),
    admin!(PUT_KV_CONFIG => write key_values::set, Admin(update_cluster)),
    admin!(DELETE_KV_CONFIG => write key_values::set, Admin(update_cluster)),
];

const fn permission_endpoint<N: NameServer>(code: i32) -> Endpoint<N> {
    Endpoint::write(
        RequestKind::Admin(code),
        WriteKind::State,
        Audience::Admin(needs::update_cluster),
        &set_permission,
        &|server, request, _| Ok(local_permission_set(server, request).into()),
    )
}

fn success() -> Reply {
    Reply::new(response::SUCCESS)
}

/// Returns the reply if it is final. Otherwise the router first asks the leader and the other
/// nodes, and uses this reply only if this node turns out to be the leader.
pub(super) fn final_if<R: Into<ClientResponse>>(is_final: bool, reply: R) -> Result<R, Failure> {
    if is_final {
        Ok(reply)
    } else {
        Err(Failure::NotHere(Box::new(Ok(reply.into()))))
    }
}

/// Closes the connection instead of returning a retryable error. Clients move to the next name
/// server when a connection closes, but ask the same name server again after an error.
fn fail_over<N>(_: &N, request: &Request, refusal: Failure) -> Option<Outcome> {
    match &request.channel {
        Some(client)
            if refusal.is_retryable() && request.caller.listener == Listener::NameServer =>
        {
            client.close();
            None
        }
        _ => Some(Err(refusal.for_read())),
    }
}

fn check_warm(server: &impl NameServer) -> Result<(), Failure> {
    let why = "this name server has just started, and brokers are still registering";
    server
        .is_warm()
        .ok_or_else(|| Failure::NoQuorum(why.to_string()))
}

/// A missing route is never final, because this node may lag behind the leader. A client that gets
/// `TOPIC_NOT_EXIST` waits 30 s before it asks again, and its queues are not consumed until then.
fn topic_route(server: &impl NameServer, request: &RouteRequest) -> Outcome {
    check_warm(server)?;
    let is_informed = server.is_informed();
    let topic = request.topic.as_deref();
    if let Some(route) = topic.and_then(|topic| server.find_route(topic)) {
        return final_if(is_informed, ClientResponse::Route(route));
    }
    let topic = truncate_for_remark(topic.unwrap_or("null"));
    let remark = format!("No topic route info in name server for the topic: {topic}");
    Err(Cause::TopicNotFound.refusal(remark).not_here())
}

fn cluster_table(server: &impl NameServer, request: &Request) -> Result<Reply, Failure> {
    let allows_partial = request.frame().header.ext.text(ALLOWS_PARTIAL).is_some();
    if !allows_partial {
        check_warm(server)?;
    }
    let local = server.local_group();
    let is_final =
        local.is_none_or(local_group::knows_addresses) && (allows_partial || server.is_informed());
    let brokers = server.brokers();
    // RocketMQ never quotes the broker ids in this reply.
    let body = with_bare_ids(cluster_info(&brokers), &brokers);
    let (mut reply, lost) = (success().with_body(body), server.registry().lost());
    if !lost.is_empty() {
        reply = reply.with(LOST_BROKERS, lost.join(","));
    }
    let name = request.frame().header.ext.text(WAS_REPLICATED);
    if name.is_some_and(|name| server.registry().was_replicated(name)) {
        reply = reply.with(WAS_REPLICATED, "true");
    }
    let wants_group = request.frame().header.ext.text(LOCAL_GROUP).is_some();
    if let Some(node) = local.filter(|_| wants_group) {
        reply = reply.with(LOCAL_GROUP, &node.config.broker_name);
    }
    let wants_grpc = request.frame().header.ext.text(GRPC_ADDRESSES).is_some();
    if let Some(node) = local.filter(|_| wants_grpc) {
        let addresses = local_group::grpc_addresses(node);
        reply = reply.with(GRPC_ADDRESSES, addresses.all.join(","));
        reply = reply.with(GRPC_REACHABLE, addresses.reachable.join(","));
    }
    final_if(is_final, reply)
}

fn all_topics(server: &impl NameServer, _: &Request) -> Result<Reply, Failure> {
    topics(server, None)
}

fn topics_of_cluster(server: &impl NameServer, request: &Request) -> Result<Reply, Failure> {
    topics(
        server,
        Some(request.frame().header.ext.required("cluster")?),
    )
}

fn topics(server: &impl NameServer, cluster: Option<&str>) -> Result<Reply, Failure> {
    check_warm(server)?;
    // A group always has its system topics, so without them this node has no data yet.
    let is_final =
        server.is_informed() && server.local_group().is_none_or(local_group::knows_topics);
    final_if(
        is_final,
        success().with_body(topic_list(&server.topics(cluster))),
    )
}

/// Lists the cluster names and the broker names. Tools ask `brokerAddr` for the other system
/// topics.
fn system_topics(server: &impl NameServer, _: &Request) -> Result<Reply, Failure> {
    let mut brokers = server.brokers();
    brokers.retain(|broker| group_of(&broker.name) == broker.name);
    let topics = BTreeSet::from_iter(
        brokers
            .iter()
            .flat_map(|broker| [&broker.cluster, &broker.name]),
    );
    let own = server.local_group().map(|node| node.config.address());
    let mut remote = brokers.iter().flat_map(|broker| broker.addresses.values());
    let address = own.or_else(|| remote.next().cloned());
    let body = json!({"brokerAddr": address, "topicList": topics});
    Ok(success().with_body(body.to_string()))
}

fn config(server: &impl NameServer, _: &Request) -> Result<Reply, Failure> {
    let port = server.port();
    Ok(success().with_body(format!("listenPort={port}\norderMessageEnable=false\n")))
}

/// Removes a topic from the routes of remote brokers only. The local group's route is removed with
/// the topic itself.
///
/// Tools send this request after they have deleted the topic at each listed master. It fails if
/// they have missed a group, because the topic would return with that group.
fn delete_topic(server: &impl NameServer, request: &Request) -> Result<Reply, Failure> {
    let ext = &request.frame().header.ext;
    let cluster = ext.text("clusterName").filter(|name| !name.is_empty());
    server
        .registry()
        .delete_topic(ext.text("topic").unwrap_or_default(), cluster);
    let mut missed = server.registry().lost();
    let brokers = server.brokers().into_iter();
    let leaderless = brokers.filter(|broker| !broker.addresses.contains_key(&LEADER_ID));
    missed.extend(leaderless.map(|broker| format!("{}/{}", broker.cluster, broker.name)));
    missed.retain(|group| cluster.is_none_or(|name| group.starts_with(&format!("{name}/"))));
    if missed.is_empty() {
        return Ok(success());
    }
    let remark = format!(
        "the topic can return, because these broker groups are down or have no master: {}. Delete \
         it again when they are back, or remove a lost group with `quorumlog broker-group forget`",
        missed.join(", ")
    );
    Err((response::SYSTEM_ERROR, remark).into())
}

/// Removes or restores a broker's write permission. The local group stores the change in its log
/// as `brokerPermission`. For a remote broker, only the routes of a standalone name server change.
fn set_permission(server: &impl NameServer, request: &Request) -> Result<Prepared, Failure> {
    let name = request.frame().header.ext.required("brokerName")?;
    let read_only = request.frame().header.code == code::WIPE_WRITE_PERM_OF_BROKER;
    let Some(node) = server.local_group() else {
        let topics = server.registry().set_read_only(name, read_only);
        return Ok(permission_set(request, topics).into());
    };
    if node.config.broker_name != name {
        if !server.brokers().iter().any(|broker| broker.name == name) {
            return Ok(permission_set(request, 0).into());
        }
        let remark = format!(
            "this name server belongs to {}. Send the request to a name server of {name}, which \
             informs all others",
            node.config.broker_name
        );
        return Err((response::SYSTEM_ERROR, remark).into());
    }
    let value = if read_only {
        PERM_READ.to_string()
    } else if node.config.permission & PERM_READ_WRITE == PERM_READ_WRITE {
        // An empty value restores the configuration file's value.
        String::new()
    } else {
        PERM_READ_WRITE.to_string()
    };
    let changes = Values::from([("brokerPermission".into(), value)]);
    let caller = node.audited_name(&request.caller)?;
    Ok(Command::SetConfig { changes, caller }.into())
}

fn local_permission_set(server: &impl NameServer, request: &Request) -> Reply {
    let local = server.local_group();
    let topics = local.map_or(0, |node| node.store.topic_names().len());
    permission_set(request, topics)
}

fn permission_set(request: &Request, topic_count: usize) -> Reply {
    let field = match request.frame().header.code {
        code::WIPE_WRITE_PERM_OF_BROKER => "wipeTopicCount",
        _ => "addTopicCount",
    };
    success().with(field, topic_count)
}

/// Decodes an optional extension field that contains JSON.
fn json_field<T: DeserializeOwned>(request: &Request, name: &str) -> Result<Option<T>, Failure> {
    let invalid = || Cause::Malformed.refusal(format!("the field {name} is invalid or too long"));
    match request.frame().header.ext.text(name) {
        None => Ok(None),
        Some(text) if text.len() > JSON_FIELD_BYTES_MAX => Err(invalid()),
        Some(text) => serde_json::from_str(text).map_err(|_| invalid()),
    }
}

fn registrant(request: &Request) -> Result<Registrant, Failure> {
    let ext = &request.frame().header.ext;
    let text = |name| ext.required(name).map(str::to_string);
    Ok(Registrant {
        cluster: text("clusterName")?,
        name: text("brokerName")?,
        id: ext.required_i64("brokerId")?.unsigned_abs(),
        address: text("brokerAddr")?,
        ha_address: text("haServerAddr").unwrap_or_default(),
        lists_all_topics: ext.bool(ALL_TOPICS)?.unwrap_or(false),
        range: TopicRange {
            from: text(TOPICS_FROM).ok(),
            before: text(TOPICS_BEFORE).ok(),
        },
        lost_majority: ext.bool(LOST_MAJORITY)?.unwrap_or(false),
        group_address: text(GROUP_ADDRESS).ok(),
        is_listed: ext.bool(LISTED)?.unwrap_or(true),
        membership: json_field(request, MEMBERSHIP)?,
    })
}

fn register(server: &impl NameServer, request: &Request) -> Result<Reply, Failure> {
    let reject = |why: String| Failure::from((response::SYSTEM_ERROR, why));
    // The routes would lead the test clients to a real group.
    let host = server.local_group();
    if host.is_some_and(|node| node.routing.group.is_rehearsal()) {
        let why = "this name server belongs to a rehearsal: remove it from namesrvAddr";
        return Err(reject(why.to_string()));
    }
    let ext = &request.frame().header.ext;
    let (broker, id) = (registrant(request)?, ext.required_i64("brokerId")?);
    if let Ok(Some(true)) = ext.bool("compressed") {
        let why = "compressed registrations are not supported: set compressedRegister=false";
        return Err(reject(why.to_string()));
    }
    // A RocketMQ broker in DLedger mode has a negative id until its first election, after which it
    // registers again.
    if id < 0 {
        return Ok(success());
    }
    // All groups can have the same `namesrvAddr`. The local group needs no registration.
    if let Some(node) = server.local_group()
        && node.config.broker_name == group_of(&broker.name)
    {
        // The registrant logs the rejection. Otherwise nothing would show that its group is
        // missing from the routes.
        if broker.name == node.config.broker_name && local_group::excludes(node, &broker.address) {
            return Err(reject(format!(
                "this name server's broker group is also named {}, and has no node at {}. If that \
                 node belongs to another group, give its group another brokerName",
                broker.name, broker.address
            )));
        }
        return Ok(success());
    }
    let topics = RegisteredTopics::parse(&request.frame().body)?;
    let Some(client) = &request.channel else {
        return Err(reject("a registration needs a connection".to_string()));
    };
    let label = format!("{} (brokerId {id}) at {}", broker.name, broker.address);
    match server
        .registry()
        .register(broker, topics, client.id(), Instant::now())
    {
        Ok(None) => Ok(success()),
        Ok(Some((address, ha_address))) => Ok(success()
            .with("masterAddr", address)
            .with("haServerAddr", ha_address)),
        Err(why) => {
            tracing::warn!("rejected the registration of broker {label}: {why}");
            Err(reject(why.to_string()))
        }
    }
}

fn unregister(server: &impl NameServer, request: &Request) -> Result<Reply, Failure> {
    let text = |name| request.frame().header.ext.text(name).unwrap_or_default();
    server
        .registry()
        .unregister(text("brokerName"), text("brokerAddr"));
    Ok(success())
}

fn heartbeat(server: &impl NameServer, request: &Request) -> Result<Reply, Failure> {
    if let Some(client) = &request.channel {
        server.registry().heartbeat(client.id(), Instant::now());
    }
    Ok(success())
}

/// Always reports a changed data version, which makes the broker send a full registration.
/// The body has the registered term, from which a replaced master learns of its successor.
fn data_version(server: &impl NameServer, request: &Request) -> Result<Reply, Failure> {
    let text = |name| request.frame().header.ext.text(name).unwrap_or_default();
    let term = server
        .registry()
        .term_of(text("brokerName"), text("brokerAddr"));
    let body =
        term.map(|term| json!({"counter": 0, "stateVersion": term, "timestamp": 0}).to_string());
    let mut reply = success();
    if let (Some(claim), Some(client)) = (json_field(request, CLAIM)?, &request.channel) {
        let (local, now) = (server.local_group().map(NameClaim::of), Instant::now());
        let claims = &mut server.registry().claims;
        if let Some(conflict) = claims.record(client.id(), claim, local.as_ref(), now) {
            reply = reply.with(CONFLICT, conflict);
        }
    }
    Ok(reply
        .with("changed", "true")
        .with(IS_QUORUMLOG, true)
        .with_body(body.unwrap_or_default()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_fields_between_nodes_and_name_servers_are_frozen() {
        assert_eq!(ALL_TOPICS, "allTopics");
        assert_eq!(TOPICS_FROM, "topicsFrom");
        assert_eq!(TOPICS_BEFORE, "topicsBefore");
        assert_eq!(LOST_MAJORITY, "lostMajority");
        assert_eq!(GROUP_ADDRESS, "groupAddress");
        assert_eq!(LISTED, "listed");
        assert_eq!(MEMBERSHIP, "membership");
        assert_eq!(CLAIM, "claim");
        assert_eq!(CONFLICT, "conflict");
        assert_eq!(IS_QUORUMLOG, "quorumlog");
        assert_eq!(ALLOWS_PARTIAL, "allowsPartial");
        assert_eq!(WAS_REPLICATED, "wasReplicated");
        assert_eq!(GRPC_ADDRESSES, "grpcAddresses");
        assert_eq!(GRPC_REACHABLE, "grpcReachable");
        assert_eq!(LOCAL_GROUP, "localGroup");
        assert_eq!(LOST_BROKERS, "lostBrokers");
    }
}

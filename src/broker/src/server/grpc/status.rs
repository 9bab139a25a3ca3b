//! The status codes of refusals and invalid names. They follow RocketMQ's proxy.

use quorumlog_api::{AckStatus, Cause, Failure};
use quorumlog_config::GrpcConfig;
use quorumlog_protocol::grpc::{Code, Resource, Status};
use quorumlog_protocol::names;

/// Returns the status of a refused request, or of a request with an unknown result.
pub(super) fn of_refusal(failure: Failure) -> Status {
    let (code, prefix) = match failure {
        Failure::Invalid { cause, message } => return code_of(cause).because(message),
        Failure::NotHere(outcome) => {
            return outcome.map_or_else(of_refusal, |_| unexpected());
        }
        Failure::NoQuorum(_) | Failure::NotLeader { .. } => (
            Code::HaNotAvailable,
            "[REFUSED] in-sync replicas not enough:",
        ),
        Failure::Unavailable(_) => (Code::HaNotAvailable, "[REFUSED]"),
        Failure::CatchingUp(_) => (Code::InternalServerError, "[REFUSED] node not ready:"),
        Failure::DiskFull { .. }
        | Failure::ReplicasFull
        | Failure::WitnessFull
        | Failure::Held { .. } => (
            Code::InternalServerError,
            "[REFUSED] service not available now:",
        ),
        Failure::TooLarge { .. } => (Code::MessageBodyTooLarge, "[REFUSED]"),
        Failure::Busy(_) => (Code::TooManyRequests, "[REFUSED] broker busy:"),
        Failure::Unknown(_) => (Code::ProxyTimeout, "[UNKNOWN]"),
    };
    code.because(format!("{prefix} {failure}"))
}

fn code_of(cause: Cause) -> Code {
    match cause {
        Cause::Malformed
        | Cause::InvalidParameter
        | Cause::IllegalQueue
        | Cause::IllegalMessage
        | Cause::IllegalOperation => Code::BadRequest,
        Cause::WrongMessageType => Code::MessagePropertyConflictWithType,
        Cause::InvalidFilter => Code::IllegalFilterExpression,
        Cause::InvalidReceipt => Code::InvalidReceiptHandle,
        Cause::Unsupported => Code::NotImplemented,
        Cause::Denied => Code::Unauthorized,
        Cause::Disabled
        | Cause::Forbidden
        | Cause::GroupForbidden
        | Cause::TopicForbidden
        | Cause::BroadcastForbidden => Code::Forbidden,
        Cause::TopicNotFound => Code::TopicNotFound,
        Cause::GroupNotFound => Code::ConsumerGroupNotFound,
        Cause::MessageNotFound => Code::MessageNotFound,
        Cause::TooManyPolls => Code::TooManyRequests,
        Cause::OffsetNotFound
        | Cause::ClientNotFound
        | Cause::SubscriptionNotFound
        | Cause::SubscriptionOutdated
        | Cause::Failed
        | Cause::Admin(_) => Code::InternalServerError,
    }
}

/// Returns the status of a response that does not match the type of its request.
pub(super) fn unexpected() -> Status {
    Code::InternalServerError.because("internal error: the response does not match the request")
}

/// Returns the status of a stored write. HA_NOT_AVAILABLE is not used, because it means "refused".
pub(super) fn of_replication(status: AckStatus) -> Status {
    match status {
        AckStatus::Replicated => Status::ok(),
        AckStatus::SlaveTimeout | AckStatus::NoSlave => Code::SlavePersistenceTimeout
            .because("the write is stored, but on fewer replicas than required"),
    }
}

/// Returns the status of a call from the statuses of its entries.
pub(super) fn combined<'a>(mut entries: impl Iterator<Item = &'a Status>) -> Status {
    let first = entries.next().cloned().unwrap_or_else(Status::ok);
    if entries.all(|entry| entry.code == first.code) {
        first
    } else {
        Code::MultipleResults.because("the entries have different results")
    }
}

/// Returns `Ok` if `condition` holds, and otherwise a status with `code` and the message `why`.
pub(super) fn require(condition: bool, code: Code, why: &str) -> Result<(), Status> {
    if condition {
        Ok(())
    } else {
        Err(code.because(why))
    }
}

/// Checks that a client may use `namespace`. Namespaces do not isolate, so the operator must list
/// those that may share the topics and groups.
pub(super) fn check_namespace(config: &GrpcConfig, namespace: &str) -> Result<(), Status> {
    if namespace.is_empty() || config.shared_namespaces.contains(namespace) {
        return Ok(());
    }
    Err(Code::BadRequest.because(format!(
        "the namespace {namespace:.64} is refused, because all namespaces would share the same topics and \
         groups. Remove it from the client, or list it in grpcSharedNamespaces on every node"
    )))
}

fn name_of<'a>(config: &GrpcConfig, resource: Option<&'a Resource>) -> Result<&'a str, Status> {
    let Some(resource) = resource else {
        return Ok("");
    };
    check_namespace(config, &resource.resource_namespace)?;
    Ok(&resource.name)
}

/// Returns the name in the field `topic`, if clients may use it.
pub(super) fn topic(config: &GrpcConfig, resource: Option<&Resource>) -> Result<String, Status> {
    let name = name_of(config, resource)?;
    names::check_topic(name).map_err(|why| Code::IllegalTopic.because(format!("topic: {why}")))?;
    require(
        !names::is_system_topic(name),
        Code::IllegalTopic,
        "topic: a system topic cannot be used",
    )?;
    Ok(name.to_string())
}

/// Returns the name in the field `group`, if clients may use it.
pub(super) fn group(config: &GrpcConfig, resource: Option<&Resource>) -> Result<String, Status> {
    let name = name_of(config, resource)?;
    let code = Code::IllegalConsumerGroup;
    names::check_group(name).map_err(|why| code.because(format!("group: {why}")))?;
    require(
        !name.starts_with("CID_RMQ_SYS_"),
        code,
        "group: a system group cannot be used",
    )?;
    Ok(name.to_string())
}

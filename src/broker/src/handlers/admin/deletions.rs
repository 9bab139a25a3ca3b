//! Admin requests that delete several topics or consumer groups, from RocketMQ 5.5.1 on.
//!
//! The receiving node checks all names, and then submits one ordinary deletion for each. Apply
//! keeps a late pull from restoring a deleted offset only if the deletion is an operation of its
//! own.

use futures_util::future::join_all;
use quorumlog_api::{Cause, ClientRequest, Failure, Outcome};
use quorumlog_protocol::body::deletions::{GroupDeletions, TopicDeletions};
use quorumlog_protocol::body::from_json;
use quorumlog_protocol::codes::{request as code, response};
use quorumlog_protocol::frame::{Frame, Reply};
use quorumlog_protocol::header::SentExt;
use quorumlog_protocol::names;
use tokio::sync::oneshot;

use super::Admin;
use super::topics::deletable;
use crate::routing::endpoint::{Endpoint, admin};
use crate::routing::request::Request;

/// The most names in one request. All deletions are submitted together, so that no later request of
/// the connection overtakes one.
const NAMES_MAX: usize = 1024;

pub(super) const ENDPOINTS: &[Endpoint<Admin>] = &[
    admin!(DELETE_TOPIC_IN_BROKER_LIST => read async topics, Admin(delete_topics), ThisNode)
        .refusing(&refuse),
    admin!(DELETE_SUBSCRIPTION_GROUP_LIST => read async groups, Admin(delete_groups), ThisNode)
        .refusing(&refuse),
];

/// A request that was admitted is denied only if its user loses the right while the deletions run.
fn refuse(_: &Admin, _: &Request, refusal: Failure) -> Option<Outcome> {
    Some(Err(match refusal.cause() {
        Some(Cause::Denied) => Failure::Unknown(refusal.to_string()),
        _ => refusal,
    }))
}

async fn topics(node: &Admin, request: &Request) -> Result<Reply, Failure> {
    let asked: TopicDeletions = from_json("a list of topics", &request.frame().body)?;
    let deletion = |name: &String| {
        deletable(name, &node.config)?;
        let mut fields = SentExt::new();
        fields.push("topic", name);
        Ok(Frame::request(code::DELETE_TOPIC_IN_BROKER, &fields))
    };
    delete_each(node, request, &asked.topic_list, deletion).await
}

async fn groups(node: &Admin, request: &Request) -> Result<Reply, Failure> {
    let asked: GroupDeletions = from_json("a list of groups", &request.frame().body)?;
    let deletion = |name: &String| {
        names::check_group(name).map_err(|why| Cause::InvalidParameter.refusal(why.to_string()))?;
        let mut fields = SentExt::new();
        fields.push("groupName", name);
        fields.push("cleanOffset", asked.clean_offset);
        Ok(Frame::request(code::DELETE_SUBSCRIPTIONGROUP, &fields))
    };
    delete_each(node, request, &asked.group_name_list, deletion).await
}

async fn delete_each(
    node: &Admin,
    request: &Request,
    names: &[String],
    deletion: impl Fn(&String) -> Result<Frame, Failure>,
) -> Result<Reply, Failure> {
    if !(1..=NAMES_MAX).contains(&names.len()) {
        let remark = format!("the list must have from 1 to {NAMES_MAX} names");
        return Err(Cause::InvalidParameter.refusal(remark));
    }
    let frames: Vec<_> = names.iter().map(deletion).collect::<Result<_, _>>()?;
    let submit = |frame: Frame| {
        let single = Request {
            deadline: request.deadline,
            wire_bytes: frame.raw.len(),
            ..Request::new(
                ClientRequest::Admin(frame.into()),
                request.caller,
                request.arrived,
            )
        };
        let (responder, outcome) = oneshot::channel();
        node.routing.submit(single, Box::new(responder));
        outcome
    };
    let stopped = |_| Err(Failure::Unknown("the node has stopped".into()));
    let outcomes = join_all(frames.into_iter().map(submit)).await.into_iter();
    let refusals = outcomes.filter_map(|outcome| outcome.unwrap_or_else(stopped).err());
    combined(refusals.collect(), names.len()).map(|()| Reply::new(response::SUCCESS))
}

/// Returns the result of `count` deletions. It is a refusal only if none can have taken effect.
fn combined(refusals: Vec<Failure>, count: usize) -> Result<(), Failure> {
    let Some(first) = refusals.first() else {
        return Ok(());
    };
    if refusals.len() == count && refusals.iter().all(Failure::is_definite) {
        return Err(first.clone());
    }
    Err(Failure::Unknown(format!(
        "{} of {count} deletions are not confirmed, so repeat the request: {first}",
        refusals.len()
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_refused_only_if_each_deletion_was() {
        let busy = || Failure::Busy("full".into());
        let unknown = Failure::Unknown("late".into());
        for (refusals, is_definite) in [
            (vec![], None),
            (vec![busy()], Some(false)),
            (vec![busy(), unknown], Some(false)),
            (vec![busy(), busy()], Some(true)),
        ] {
            let refusal = combined(refusals, 2).err();
            assert_eq!(refusal.as_ref().map(Failure::is_definite), is_definite);
        }
    }
}

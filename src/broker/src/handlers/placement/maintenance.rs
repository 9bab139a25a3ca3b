//! The request that begins or ends the maintenance of a node.

use quorumlog_api::{Cause, Failure};
use quorumlog_config::node_id;
use quorumlog_store::{Command, PlacementChange};

use super::Placing;
use crate::routing::endpoint::{Endpoint, Prepared, admin};
use crate::routing::request::Request;

pub(super) const ENDPOINTS: &[Endpoint<Placing>] =
    &[admin!(SET_MAINTENANCE => write prepare, Admin(update_cluster))];

fn prepare(node: &Placing, request: &Request) -> Result<Prepared, Failure> {
    let ext = &request.frame().header.ext;
    let invalid = |why: &'static str| Err(Cause::InvalidParameter.refusal(why));
    let (Some(id), Ok(Some(begins))) = (ext.text("node").and_then(node_id), ext.bool("begins"))
    else {
        return invalid(
            "the field node must be an id such as n0, and begins must be true or false",
        );
    };
    let view = node.routing.group.view().borrow().clone();
    let change = if !begins {
        PlacementChange::EndMaintenance
    } else if !view.members.contains(&id) {
        return invalid("the node is not a member of the group. Check `quorumlog status`");
    } else if view.voters == [id] {
        return invalid(
            "writes fail without this broker. Promote a slave first \
             (docs/guides/runbooks.md#promote-a-slave)",
        );
    } else {
        PlacementChange::BeginMaintenance(view.voters)
    };
    Ok(Command::Place(id, change).into())
}

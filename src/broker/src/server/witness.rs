//! The client port of a witness, which serves only `GET_BROKER_RUNTIME_INFO`.
//!
//! Users are replicated state, so a witness cannot verify a login. With authentication, the port
//! therefore requires the cluster secret. Users get the witness's report from a data node.

use std::sync::Arc;

use quorumlog_api::{Cause, ClientResponse, Principal};
use quorumlog_client::status;
use quorumlog_limits::ClaimedIdentity;
use quorumlog_protocol::codes::request::GET_BROKER_RUNTIME_INFO;
use quorumlog_protocol::frame::{Frame, Reply};
use quorumlog_runtime::env::ClientListener;
use quorumlog_runtime::tasks::Spawner;

use super::gateway::Gateway;
use super::listener::serve_with;
use super::remoting::client::{Client, ReplySlot};
use super::remoting::read::Handler;
use super::remoting::{Arrival, Encoder};
use crate::handlers::controller_metadata;
use crate::handlers::status::witness::Witness;

pub(super) const NO_USERS: &str = "this node is a witness, and has no users. Use a data node";
pub(super) const NO_CLIENTS: &str = "this node is a witness, and serves no client. Use a data node";

struct StatusPort {
    witness: Arc<Witness>,
    tasks: Spawner,
}

/// Serves requests on `socket`. Returns only if the socket fails permanently.
pub(crate) async fn serve(
    socket: Box<dyn ClientListener>,
    witness: Arc<Witness>,
    gateway: Gateway,
    tasks: Spawner,
) {
    let port = Arc::new(StatusPort { witness, tasks });
    serve_with(socket, port, Arc::new(gateway)).await;
}

/// Responds to an anonymous request for the controller's metadata, which arrives on the peer port.
/// `mqadmin` continues at the leader's address from the response.
pub(crate) async fn describe_controller(witness: &Witness, request: Frame) -> Reply {
    let encoder = Encoder::of(&request.header);
    let auth = &witness.config.security.auth;
    if auth.authenticates && !auth.anonymous_codes.contains(&request.header.code) {
        return encoder.encode(Err(Cause::Denied.refusal(NO_USERS)));
    }
    let addresses = witness.data_addresses().await;
    let leader = witness.group.view().borrow().leader;
    let leader = leader.filter(|leader| addresses.contains_key(leader));
    let reply = controller_metadata(&witness.config, witness.group.node(), leader, &addresses);
    encoder.encode(Ok(ClientResponse::from(reply)))
}

impl Handler for StatusPort {
    fn claim<'a>(&self, client: &Client, frame: &'a Frame) -> ClaimedIdentity<'a> {
        let auth = &self.witness.config.security.auth;
        if !auth.authenticates
            || client.principal == Principal::Node
            || auth.anonymous_codes.contains(&frame.header.code)
        {
            ClaimedIdentity::Exempt
        } else {
            ClaimedIdentity::Unverifiable
        }
    }

    fn request(&self, client: &Arc<Client>, frame: Frame, _: Arrival, slot: ReplySlot) -> bool {
        let encoder = Encoder::of(&frame.header);
        let is_admitted = matches!(self.claim(client, &frame), ClaimedIdentity::Exempt);
        if !is_admitted {
            slot.send(encoder.encode(Err(Cause::Denied.refusal(NO_USERS))));
        } else if frame.header.code != GET_BROKER_RUNTIME_INFO {
            slot.send(encoder.encode(Err(Cause::Unsupported.refusal(NO_CLIENTS))));
        } else {
            let witness = self.witness.clone();
            let of = frame.header.ext.text(status::FIELD).map(str::to_string);
            self.tasks.spawn_finite("witness status", async move {
                let reply = witness.runtime_info(of.as_deref()).await;
                slot.send(encoder.encode(reply.map(ClientResponse::from)));
            });
        }
        is_admitted
    }

    fn closed(&self, _: &Arc<Client>) {}
}

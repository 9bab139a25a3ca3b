//! Access control for the HTTP port, with HTTP Basic authentication (RFC 7617).

use std::net::SocketAddr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::{Request, StatusCode, header};
use quorumlog_api::Caller;
use quorumlog_client::tls::Transport;
use quorumlog_protocol::access::{Actions, Denied, Grant, Kind, Secret};

use super::query::Query;
use crate::handlers::Node;
use crate::routing::endpoint::authorizer::Authorizer;
use crate::routing::endpoint::needs;
use crate::server::audit;

const REQUEST: &str = "HTTP";

/// The client of an HTTP connection.
#[derive(Clone, Copy)]
pub(super) struct Visitor {
    pub address: SocketAddr,
    pub transport: Transport,
    /// Whether the client has proved the cluster secret.
    pub is_node: bool,
}

/// Checks the rights for a path. Every path shows the state of the cluster.
fn rule(path: &str, query: &Query, grant: &Grant<'_>) -> Result<(), Denied> {
    grant.cluster(Actions::GET)?;
    match path {
        "/page/topics" => grant.all(Kind::Topic, Actions::LIST),
        "/page/groups" => grant.all(Kind::Group, Actions::LIST),
        "/page/topic" => grant.topic(query.text("topic"), Actions::GET),
        "/page/queue" | "/page/matches" | "/page/tracking" => {
            grant.topic(query.text("topic"), needs::READ)
        }
        "/page/group" => grant.group(query.text("group"), Actions::GET),
        "/page/messages" => {
            grant.all(Kind::Topic, needs::READ)?;
            grant.all(Kind::Group, needs::READ)
        }
        // This includes `/page/cluster`, which omits the details of other broker groups.
        _ => Ok(()),
    }
}

/// The rights of a visitor, for the parts of a response that the rule of its path does not cover.
pub(super) struct Rights<'a>(pub &'a Authorizer, pub &'a Caller);

impl Rights<'_> {
    pub fn on_topic(&self, name: &str, actions: Actions) -> bool {
        self.0
            .check(self.1, |grant| grant.topic(name, actions))
            .is_ok()
    }

    pub fn on_group(&self, name: &str, actions: Actions) -> bool {
        self.0
            .check(self.1, |grant| grant.group(name, actions))
            .is_ok()
    }
}

fn credentials(request: &Request<()>) -> Option<(String, Secret)> {
    let value = request.headers().get(header::AUTHORIZATION)?;
    let (scheme, encoded) = value.to_str().ok()?.split_once(' ')?;
    let text = String::from_utf8(STANDARD.decode(encoded.trim()).ok()?).ok()?;
    let (name, password) = text.split_once(':')?;
    scheme
        .eq_ignore_ascii_case("Basic")
        .then(|| (name.to_string(), Secret::new(password)))
}

/// Checks that the visitor has logged in and may see the requested path, and returns its identity.
pub(super) async fn check(
    node: &Node,
    request: &Request<()>,
    visitor: Visitor,
) -> Result<Caller, (StatusCode, String)> {
    // A browser always asks without credentials first, so that is not a failed login.
    let Some((name, password)) = credentials(request) else {
        return Err((
            StatusCode::UNAUTHORIZED,
            "log in with a user of the broker".into(),
        ));
    };
    let (authorizer, limits) = (&node.routing.authorizer, &node.routing.limits);
    let admission = limits.strangers.arrive(visitor.address.ip(), true);
    let attempt = admission.attempt(authorizer.claim(&name)).await;
    let login = authorizer.login(&name, |known| *known == password);
    attempt.finish(login.is_ok());
    let login = login.map_err(|refusal| {
        audit::failed_login(authorizer, visitor.address, REQUEST, &name);
        let status = if refusal.is_retryable() {
            StatusCode::SERVICE_UNAVAILABLE
        } else {
            StatusCode::UNAUTHORIZED
        };
        (status, refusal.to_string())
    })?;
    let caller = Caller {
        login,
        address: visitor.address,
        ..Caller::NODE
    };
    let (path, query) = (request.uri().path(), Query::of(request));
    let checked = authorizer.check(&caller, |grant| rule(path, &query, grant));
    checked.map(|()| caller).map_err(|refusal| {
        audit::DENIALS.record(visitor.address, REQUEST, &refusal.to_string());
        (StatusCode::FORBIDDEN, refusal.to_string())
    })
}

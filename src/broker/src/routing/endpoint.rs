//! The endpoint table: for each kind of request, who may send it, which node serves it, and its
//! handler.
//!
//! Handlers are generic over the node type `N`, so this module does not depend on the broker.

pub(crate) mod authorizer;
pub(crate) mod needs;

use std::sync::Arc;
use std::time::Duration;

use futures_util::TryFutureExt;
use futures_util::future::BoxFuture;
use hashbrown::HashMap;
use quorumlog_api::{
    Cause, ClientResponse, Failure, Listener, Login, Outcome, Principal, REPLY_WITHIN, RequestKind,
};
use quorumlog_protocol::frame::Reply;
use quorumlog_raft::WriteKind;
use quorumlog_store::{Command, WriteOutcome};

use self::authorizer::Authorizer;
use self::needs::Rule;
use super::proposer::Proposing;
use super::request::Request;
use super::write::Write;

/// The callers that an endpoint is meant for. There is no default.
///
/// With `authorizationEnabled`, the [`Rule`] decides about a user's request. Otherwise the variant
/// and the caller's address decide.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Audience {
    /// Requests of producers and consumers. They are open to every address.
    Client(Rule),
    /// Requests of tools that only read. They are open to every address.
    Observer(Rule),
    /// Requests of tools that delete, reconfigure or reset. They require [`Principal::Admin`] or a
    /// Super user, and are written to the audit log.
    Admin(Rule),
    /// Requests with which a broker joins a master or a name server. They require
    /// [`Caller::is_peer`](quorumlog_api::Caller::is_peer).
    Peer,
    /// Requests of the other nodes of the group. They require [`Principal::Node`].
    Node,
}

impl Audience {
    /// Checks that the caller may send `request` now.
    pub fn admit(self, request: &Request, authorizer: &Authorizer) -> Result<(), Failure> {
        let caller = &request.caller;
        if let Audience::Client(rule) | Audience::Observer(rule) | Audience::Admin(rule) = self {
            authorizer.check(caller, |grant| rule(request, grant))?;
        }
        let is_trusted_user =
            || matches!(caller.login, Login::Restricted(_)) || authorizer.is_super(caller.login);
        let message = match (self, caller.principal) {
            (Audience::Client(_) | Audience::Observer(_), _)
            | (Audience::Admin(_), Principal::Admin)
            | (Audience::Node, Principal::Node) => return Ok(()),
            (Audience::Admin(_), _) if is_trusted_user() => return Ok(()),
            (Audience::Peer, _) if caller.is_peer => return Ok(()),
            (Audience::Admin(_), Principal::Anonymous(address)) => format!(
                "{address} may not administer this server: run `quorumlog` on the server's own \
                 machine or in its container, or add the address to adminWhitelist in its \
                 configuration"
            ),
            (Audience::Peer, _) => format!(
                "{} is not a trusted broker: give both ends the same clusterSecretFile or, \
                 without a secret, add the address to peerWhitelist in this server's configuration",
                caller.address.ip()
            ),
            (Audience::Admin(_) | Audience::Node, _) => {
                "the caller is not permitted to send this request".into()
            }
        };
        Err(Cause::Denied.refusal(message))
    }
}

/// The node that serves a read, and the consistency that the node must provide.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Placement {
    /// The receiving node serves the request, in any state.
    ThisNode,
    /// All nodes serve the request, because each knows only its own clients. Their responses are
    /// merged.
    EachNode(Merge),
    /// The request is served by a node to which a certain client is connected: the receiving node,
    /// or else the first peer that does not return [`Failure::NotHere`].
    NodeOfClient,
    /// The receiving node serves the request if its verdict permits local reads, which it also does
    /// without a majority. Otherwise the leader serves it.
    LocalRead,
    /// The request is served by any node that has replayed its log and is not behind what it
    /// returned earlier.
    StaleRead,
    /// The request is served by any node as a possibly stale read if `slaveReadEnable` is set or
    /// the node is a slave without a master, and otherwise by the leader.
    SlaveRead,
    /// The leader serves the request while it holds the lease.
    FreshRead,
    /// The leader serves the request, but a slave without a master returns its last known state.
    /// So does a remote replica that gets no response from a leader.
    FreshOrSlave,
    /// The leader serves the request, but without a majority the receiving node returns its last
    /// known state with a remark. Otherwise `mqadmin` would print a consumer lag of 0, as it does
    /// when any request needed to compute the lag is refused.
    FreshOrLastKnown,
    /// The leader serves the request while it can propose. The response needs no lease, because it
    /// is based on a committed entry or is only a hint.
    Leader,
}

/// Merges the responses of the nodes that succeeded. The list is not empty.
pub(crate) type Merge = fn(Vec<ClientResponse>) -> ClientResponse;
/// Serves a read. The future is dropped when the client disconnects.
pub(crate) type Read<N> =
    &'static (dyn for<'a> Fn(&'a N, &'a Request) -> BoxFuture<'a, Outcome> + Sync);
/// Like [`Read`], for a handler that runs on the leader and proposes its own commands.
pub(crate) type Lead<N> =
    &'static (dyn for<'a> Fn(&'a Proposing<N>, &'a Request) -> BoxFuture<'a, Outcome> + Sync);
/// Validates a request and builds its write. It runs for every attempt, so it must have no effect.
pub(crate) type Prepare<N> = &'static (dyn Fn(&N, &Request) -> Result<Prepared, Failure> + Sync);
/// Like [`Prepare`], for a handler that must read messages first.
pub(crate) type ReadAndPrepare<N> = &'static (
             dyn for<'a> Fn(&'a N, &'a Request) -> BoxFuture<'a, Result<Prepared, Failure>> + Sync
         );
/// Converts the result of an applied write into the request's outcome. It does not get the write,
/// because another leader may have prepared the attempt that took effect. It can run repeatedly
/// too.
pub(crate) type Finish<N> = &'static (dyn Fn(&N, &Request, WriteOutcome) -> Outcome + Sync);
/// Decides what the client receives for a refusal. `None` ends the request without a response.
pub(crate) type Refuse<N> = &'static (dyn Fn(&N, &Request, Failure) -> Option<Outcome> + Sync);

/// Adapts the future of an admin handler, which returns a remoting reply, to [`Read`].
pub(crate) fn admin_read<'a>(
    handler: impl Future<Output = Result<Reply, Failure>> + Send + 'a,
) -> BoxFuture<'a, Outcome> {
    Box::pin(handler.map_ok(ClientResponse::from))
}

/// The [`Finish`] step of a write that has no result and cannot fail at apply.
pub(crate) fn done<N>(_: &N, _: &Request, _: WriteOutcome) -> Outcome {
    Ok(ClientResponse::Done)
}

/// Returns the error for an outcome that belongs to another kind of write. Only a faulty peer can
/// cause it, by using one number twice.
pub(crate) fn unexpected(outcome: &WriteOutcome) -> Failure {
    Failure::Unknown(format!("the write had the unexpected outcome {outcome:?}"))
}

/// The result of validating a write request.
#[expect(
    clippy::large_enum_variant,
    reason = "almost every value is the large variant"
)]
pub(crate) enum Prepared {
    /// The write to propose.
    Write(Write),
    /// The response to a request that needs no write. Like a refusal, it is sent only under a valid
    /// lease, or after an empty operation has been committed.
    Response(Box<ClientResponse>),
}

impl From<ClientResponse> for Prepared {
    fn from(response: ClientResponse) -> Prepared {
        Prepared::Response(Box::new(response))
    }
}

impl From<Reply> for Prepared {
    fn from(reply: Reply) -> Prepared {
        ClientResponse::from(reply).into()
    }
}

impl From<Command> for Prepared {
    fn from(command: Command) -> Prepared {
        Prepared::Write(command.into())
    }
}

/// The functions that serve an endpoint.
pub(crate) enum Handler<N: 'static> {
    /// A request that is safe to repeat. Its handler cannot propose.
    Read(Placement, Read<N>),
    /// A pop. It has no number, because a long poll would hold the window of the write stream.
    Pop(Lead<N>),
    /// A change that is not one operation of the log, such as a transfer of leadership. It is never
    /// repeated, so a lost response means an unknown outcome.
    Action(Lead<N>),
    /// A write that is prepared without waiting, so it keeps the order of its connection.
    Write(WriteKind, Prepare<N>, Finish<N>),
    /// A write that is prepared after a read of stored messages. It is unordered.
    ReadThenWrite(WriteKind, ReadAndPrepare<N>, Finish<N>),
}

/// One row of the endpoint table.
pub(crate) struct Endpoint<N: 'static> {
    /// The kind of request that the endpoint serves.
    pub kind: RequestKind,
    /// The callers that may send the request.
    pub audience: Audience,
    /// The time until the response is due, not counting a long poll.
    pub time_limit: Duration,
    /// Whether the handler's time grows with the size of the state, so that it must run outside the
    /// runtime.
    pub is_expensive: bool,
    /// Whether an action also runs on a leader that has only its longer write lease.
    pub accepts_write_lease: bool,
    /// The functions that serve the request.
    pub handler: Handler<N>,
    /// The function that decides what the client receives for the refusal of a read.
    pub refuse: Refuse<N>,
    /// The cause that a write reports if apply rejects its command.
    pub rejection: Cause,
    /// Whether a write responds only when the reachable nodes have applied it.
    pub waits_for_peers: bool,
    /// See [`Request::outcome_bytes`].
    pub outcome_bytes: usize,
    /// The effects of a write outside the log, such as notifications. Unlike the handler, it runs
    /// at most once: on the leader whose attempt was applied first.
    pub effect: &'static (dyn Fn(&N, &Request, &WriteOutcome) + Sync),
}

impl<N> Endpoint<N> {
    const fn new(kind: RequestKind, audience: Audience, handler: Handler<N>) -> Endpoint<N> {
        Endpoint {
            kind,
            audience,
            time_limit: REPLY_WITHIN,
            is_expensive: false,
            accepts_write_lease: false,
            handler,
            refuse: &|_, _, refusal| Some(Err(refusal.for_read())),
            rejection: Cause::InvalidParameter,
            waits_for_peers: false,
            outcome_bytes: 0,
            effect: &|_, _, _| {},
        }
    }

    pub(crate) const fn read(
        kind: RequestKind,
        placement: Placement,
        audience: Audience,
        read: Read<N>,
    ) -> Endpoint<N> {
        Endpoint::new(kind, audience, Handler::Read(placement, read))
    }

    pub(crate) const fn pop(audience: Audience, pop: Lead<N>) -> Endpoint<N> {
        Endpoint::new(RequestKind::Pop, audience, Handler::Pop(pop)).with_effects()
    }

    /// Marks a request outside the write stream that causes a write, so that its outcome can be
    /// unknown.
    pub(crate) const fn with_effects(self) -> Endpoint<N> {
        self.refusing(&|_, _, refusal| {
            Some(Err(if refusal.is_definite() {
                refusal.for_read()
            } else {
                refusal
            }))
        })
    }

    pub(crate) const fn action(kind: RequestKind, audience: Audience, act: Lead<N>) -> Endpoint<N> {
        Endpoint::new(kind, audience, Handler::Action(act))
            .refusing(&|_, _, refusal| Some(Err(refusal)))
    }

    pub(crate) const fn write(
        kind: RequestKind,
        write_kind: WriteKind,
        audience: Audience,
        prepare: Prepare<N>,
        finish: Finish<N>,
    ) -> Endpoint<N> {
        Endpoint::new(kind, audience, Handler::Write(write_kind, prepare, finish))
    }

    pub(crate) const fn read_then_write(
        kind: RequestKind,
        write_kind: WriteKind,
        audience: Audience,
        prepare: ReadAndPrepare<N>,
        finish: Finish<N>,
    ) -> Endpoint<N> {
        let handler = Handler::ReadThenWrite(write_kind, prepare, finish);
        Endpoint::new(kind, audience, handler)
    }

    /// Returns whether the endpoint's requests go through the write stream.
    pub(crate) fn is_write(&self) -> bool {
        matches!(
            self.handler,
            Handler::Write(..) | Handler::ReadThenWrite(..)
        )
    }

    pub(crate) fn is_action(&self) -> bool {
        matches!(self.handler, Handler::Action(_))
    }

    /// Returns the node that serves the request.
    pub(crate) fn placement(&self) -> Placement {
        match self.handler {
            Handler::Read(placement, _) => placement,
            // An action needs no disk space, and may be the remedy for a full disk.
            Handler::Action(_) => Placement::FreshRead,
            Handler::Pop(_) | Handler::Write(..) | Handler::ReadThenWrite(..) => Placement::Leader,
        }
    }

    pub(crate) const fn within(self, time_limit: Duration) -> Endpoint<N> {
        Endpoint { time_limit, ..self }
    }

    /// Marks a handler whose time grows with the size of the state.
    pub(crate) const fn expensive(self) -> Endpoint<N> {
        Endpoint {
            is_expensive: true,
            ..self
        }
    }

    /// Marks an action that must work while a bad link delays the leader's heartbeats.
    pub(crate) const fn with_write_lease(self) -> Endpoint<N> {
        Endpoint {
            accepts_write_lease: true,
            ..self
        }
    }

    pub(crate) const fn refusing(self, refuse: Refuse<N>) -> Endpoint<N> {
        Endpoint { refuse, ..self }
    }
}

impl<F: Send + Sync> Endpoint<F> {
    /// Converts the endpoint of a feature into an endpoint of the node that has the feature as its
    /// `part`. The adapters are never freed, so call this once for each endpoint and process.
    pub(crate) fn lift<N: Send + Sync>(&'static self, part: fn(&N) -> &Arc<F>) -> Endpoint<N> {
        fn leak<T: ?Sized>(adapter: Box<T>) -> &'static T {
            Box::leak(adapter)
        }
        macro_rules! lifted {
            ($function:expr $(, $argument:ident)?) => {
                leak(Box::new(move |node, request $(, $argument)?| {
                    $function(part(node), request $(, $argument)?)
                }))
            };
        }
        let leading = |lead: Lead<F>| -> Lead<N> {
            leak(Box::new(move |node, request| {
                Box::pin(async move { lead(&node.with(part(node)), request).await })
            }))
        };
        let handler = match self.handler {
            Handler::Read(placement, read) => Handler::Read(placement, lifted!(read)),
            Handler::Pop(lead) => Handler::Pop(leading(lead)),
            Handler::Action(lead) => Handler::Action(leading(lead)),
            Handler::Write(kind, prepare, finish) => {
                Handler::Write(kind, lifted!(prepare), lifted!(finish, outcome))
            }
            Handler::ReadThenWrite(kind, prepare, finish) => {
                Handler::ReadThenWrite(kind, lifted!(prepare), lifted!(finish, outcome))
            }
        };
        Endpoint {
            kind: self.kind,
            audience: self.audience,
            time_limit: self.time_limit,
            is_expensive: self.is_expensive,
            accepts_write_lease: self.accepts_write_lease,
            handler,
            refuse: lifted!(self.refuse, refusal),
            rejection: self.rejection,
            waits_for_peers: self.waits_for_peers,
            outcome_bytes: self.outcome_bytes,
            effect: lifted!(self.effect, outcome),
        }
    }
}

/// Builds the row of an admin request from its code, its handler, its [`Audience`] with a rule of
/// [`needs`] and, for a read, its [`Placement`].
///
/// A `read` or an `action` returns `Result<Reply, Failure>`, and a `write` is a [`Prepare`].
/// Append [`Endpoint::expensive`] to the row of a read that lists or scans state.
macro_rules! admin {
    ($code:ident => read async $handler:path, $who:ident $(($rule:ident))?, $at:expr) => {
        admin!(@read, $code, { use Placement::*; $at }, Audience::$who $((needs::$rule))?,
            &|node, request| admin_read($handler(node, request)))
    };
    ($code:ident => read $handler:path, $who:ident $(($rule:ident))?, $at:expr) => {
        admin!(@read, $code, { use Placement::*; $at }, Audience::$who $((needs::$rule))?,
            &|node, request| admin_read(async move { $handler(node, request) }))
    };
    ($code:ident => write $prepare:path, $who:ident($rule:ident)) => {
        admin!(@write, $code, quorumlog_raft::WriteKind::State, Audience::$who(needs::$rule),
            &|node, request| $prepare(node, request), &done)
    };
    ($code:ident => action $handler:path, $who:ident($rule:ident)) => {
        admin!(@action, $code, Audience::$who(needs::$rule),
            &|node, request| admin_read($handler(node, request)))
    };
    (@$constructor:ident, $code:ident, $($argument:expr),+) => {{
        use $crate::routing::endpoint::*;
        let kind = quorumlog_api::RequestKind::Admin(quorumlog_protocol::codes::request::$code);
        Endpoint::$constructor(kind, $($argument),+)
    }};
}

/// Builds the row of a producer's or consumer's request, whose rule is [`needs::client`]. The
/// handler also gets the payload. A write names its [`WriteKind`] and its [`Finish`] step.
macro_rules! client {
    ($kind:ident => read async $handler:path, $at:ident) => {
        client!(@read, $kind, Placement::$at,
            &|node, request| Box::pin($handler(node, request, request.payload())))
    };
    ($kind:ident => write async $prepare:path, $write:ident, $finish:path) => {
        client!(@read_then_write, $kind, quorumlog_raft::WriteKind::$write,
            &|node, request| Box::pin($prepare(node, request, request.payload())), &$finish)
    };
    ($kind:ident => write $prepare:path, $write:ident, $finish:path) => {
        client!(@write, $kind, quorumlog_raft::WriteKind::$write,
            &|node, request| $prepare(node, request, request.payload()), &$finish)
    };
    (@$constructor:ident, $kind:ident, $how:expr, $($function:expr),+) => {{
        use $crate::routing::endpoint::*;
        let kind = quorumlog_api::RequestKind::$kind;
        Endpoint::$constructor(kind, $how, Audience::Client(needs::client), $($function),+)
    }};
}
pub(crate) use {admin, client};

type Table<N> = HashMap<RequestKind, &'static Endpoint<N>, foldhash::fast::FixedState>;

/// All endpoints of a server, by listener and kind of request.
pub(crate) struct Endpoints<N: 'static> {
    broker: Table<N>,
    name_server: Table<N>,
}

impl<N> Endpoints<N> {
    /// Builds the table. The `name_server` endpoints are served on every port.
    ///
    /// # Panics
    ///
    /// Panics if two endpoints serve the same kind of request.
    pub fn new(
        broker: &[&'static [Endpoint<N>]],
        name_server: &[&'static [Endpoint<N>]],
    ) -> Endpoints<N> {
        let table = |families: &[&'static [Endpoint<N>]]| {
            let rows = families.iter().copied().flatten();
            let table: Table<N> = rows.clone().map(|row| (row.kind, row)).collect();
            assert_eq!(table.len(), rows.count(), "two endpoints for one request");
            table
        };
        Endpoints {
            broker: table(&[broker, name_server].concat()),
            name_server: table(name_server),
        }
    }

    /// Returns the endpoint that serves `kind` on `listener`.
    pub fn find(&self, listener: Listener, kind: RequestKind) -> Option<&'static Endpoint<N>> {
        let table = match listener {
            Listener::Broker | Listener::WriteFront | Listener::Grpc => &self.broker,
            Listener::NameServer => &self.name_server,
        };
        table.get(&kind).copied()
    }

    /// Returns whether the listener serves requests of this kind to [`Audience::Admin`].
    pub fn is_admin(&self, listener: Listener, kind: RequestKind) -> bool {
        let endpoint = self.find(listener, kind);
        endpoint.is_some_and(|endpoint| matches!(endpoint.audience, Audience::Admin(_)))
    }

    /// Returns the endpoint of a request. Forwarded requests are checked again.
    ///
    /// # Errors
    ///
    /// Returns [`Cause::Unsupported`] if the listener has no such endpoint, and
    /// [`Cause::Denied`] if the caller is not in the endpoint's audience.
    pub fn admit(
        &self,
        request: &Request,
        authorizer: &Authorizer,
    ) -> Result<&'static Endpoint<N>, Failure> {
        let endpoint = self.find(request.caller.listener, request.body.kind());
        let unsupported = || Cause::Unsupported.refusal("this port does not serve the request");
        let endpoint = endpoint.ok_or_else(unsupported)?;
        endpoint.audience.admit(request, authorizer)?;
        Ok(endpoint)
    }

    /// Returns all endpoints, in no particular order.
    #[cfg(test)]
    pub fn all(&self) -> impl Iterator<Item = &'static Endpoint<N>> {
        self.broker.values().copied()
    }
}

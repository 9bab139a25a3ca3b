//! The table of routes: for each request code, what it needs of the node that serves it, and its handler.

use std::time::Duration;

use futures_util::future::BoxFuture;
use hashbrown::HashMap;
use quorumlog_raft::WriteKind;

use super::refusal::Refusal;
use super::request::{Listener, REPLY_WITHIN, Request};
use super::write::Write;
use crate::config::Access;
use crate::protocol::frame::Reply;
use crate::protocol::unsupported;
use crate::store::{Command, WriteOutcome};

/// Who sends a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audience {
    /// Producers and consumers, from anywhere.
    Client,
    /// Tools that only look, from anywhere.
    Observer,
    /// Tools that delete, reconfigure or reset: from this machine, or from `adminWhitelist`.
    Admin,
}

/// What a request needs of the node that serves it.
#[derive(Clone, Copy, Debug)]
pub enum Placement {
    /// This node, in any condition.
    ThisNode,
    /// All nodes: each knows only its own clients. Their replies are merged.
    EachNode(Merge),
    /// One node that a certain client is connected to: this one, else the first other that does not say `NotHere`.
    NodeOfClient,
    /// A node that has replayed its log and is not behind what it showed before.
    StaleRead,
    /// As `StaleRead` where `slaveReadEnable` is set, else as `FreshRead`.
    SlaveRead,
    /// The leader with a fresh lease.
    FreshRead,
    /// As `FreshRead`; without a majority what this node knew last, with a remark. For what `mqadmin` needs to tell a lag: it
    /// prints 0 when any of that is refused.
    FreshOrLastKnown,
    /// The leader, for a request that waits and then writes by itself. Its reply holds without a lease.
    Leader,
    /// The leader.
    Write(WriteKind),
}

/// Merges this node's reply, the first, with those of the others that answered.
pub type Merge = fn(&Request, Vec<Reply>) -> Reply;

/// Answers a read. May wait: it is dropped when its client is gone.
pub type Read<N> = for<'a> fn(&'a N, &'a Request) -> BoxFuture<'a, Result<Reply, Refusal>>;
/// Checks a request and makes the write.
pub type Prepare<N> = fn(&N, &Request) -> Result<Prepared, Refusal>;
/// As [`Prepare`], where messages must be read first.
pub type ReadAndPrepare<N> =
    for<'a> fn(&'a N, &'a Request) -> BoxFuture<'a, Result<Prepared, Refusal>>;
/// Turns the outcome of a write into the reply.
pub type Answer<N> = fn(&N, &Request, &Write, WriteOutcome) -> Result<Reply, Refusal>;
/// Words a refusal for the client; `None`: it is better off without any reply.
pub type Refuse<N> = fn(&N, &Request, Refusal) -> Option<Reply>;

/// What a request comes to before the log is asked.
#[expect(
    clippy::large_enum_variant,
    reason = "nearly always it is the large one"
)]
pub enum Prepared {
    Write(Write),
    /// Nothing is to be written.
    Reply(Box<Reply>),
}

impl From<Reply> for Prepared {
    fn from(reply: Reply) -> Prepared {
        Prepared::Reply(Box::new(reply))
    }
}

impl From<Command> for Prepared {
    fn from(command: Command) -> Prepared {
        Prepared::Write(command.into())
    }
}

pub enum Handler<N> {
    Read(Read<N>),
    Write(Prepare<N>, Answer<N>),
    ReadThenWrite(ReadAndPrepare<N>, Answer<N>),
}

/// One row of the table.
pub struct Endpoint<N> {
    pub code: i32,
    /// RocketMQ's name of the code.
    pub name: &'static str,
    pub placement: Placement,
    pub audience: Audience,
    /// How long the reply may take, without the time that the request is held.
    pub time_limit: Duration,
    pub handler: Handler<N>,
    /// How long the client lets the request be held until there is something to tell (long polling).
    pub hold: fn(&Request) -> Duration,
    pub refuse: Refuse<N>,
}

impl<N> Endpoint<N> {
    const fn new(
        code: i32,
        name: &'static str,
        placement: Placement,
        audience: Audience,
        handler: Handler<N>,
        refuse: Refuse<N>,
    ) -> Endpoint<N> {
        Endpoint {
            code,
            name,
            placement,
            audience,
            time_limit: REPLY_WITHIN,
            handler,
            hold: |_| Duration::ZERO,
            refuse,
        }
    }

    pub const fn read(
        code: i32,
        name: &'static str,
        placement: Placement,
        audience: Audience,
        read: Read<N>,
    ) -> Endpoint<N> {
        let refuse: Refuse<N> = |_, _, refusal| Some(refusal.of_read());
        Endpoint::new(code, name, placement, audience, Handler::Read(read), refuse)
    }

    pub const fn write(
        code: i32,
        name: &'static str,
        write_kind: WriteKind,
        audience: Audience,
        prepare: Prepare<N>,
        answer: Answer<N>,
    ) -> Endpoint<N> {
        let handler = Handler::Write(prepare, answer);
        Endpoint::writing(code, name, write_kind, audience, handler)
    }

    pub const fn read_then_write(
        code: i32,
        name: &'static str,
        write_kind: WriteKind,
        audience: Audience,
        prepare: ReadAndPrepare<N>,
        answer: Answer<N>,
    ) -> Endpoint<N> {
        let handler = Handler::ReadThenWrite(prepare, answer);
        Endpoint::writing(code, name, write_kind, audience, handler)
    }

    const fn writing(
        code: i32,
        name: &'static str,
        write_kind: WriteKind,
        audience: Audience,
        handler: Handler<N>,
    ) -> Endpoint<N> {
        let refuse: Refuse<N> = |_, _, refusal| Some(refusal.of_write());
        let placement = Placement::Write(write_kind);
        Endpoint::new(code, name, placement, audience, handler, refuse)
    }

    pub const fn held(self, hold: fn(&Request) -> Duration, time_limit: Duration) -> Endpoint<N> {
        Endpoint {
            hold,
            time_limit,
            ..self
        }
    }

    pub const fn refusing(self, refuse: Refuse<N>) -> Endpoint<N> {
        Endpoint { refuse, ..self }
    }
}

/// The routes of all request families, by listener and code.
pub struct Endpoints<N: 'static> {
    broker: HashMap<i32, &'static Endpoint<N>, foldhash::fast::FixedState>,
    name_server: HashMap<i32, &'static Endpoint<N>, foldhash::fast::FixedState>,
}

impl<N> Endpoints<N> {
    /// `name_server`: the families that are answered at the name server's port, too.
    ///
    /// # Panics
    /// When two rows have one code.
    pub fn new(
        broker: &[&'static [Endpoint<N>]],
        name_server: &[&'static [Endpoint<N>]],
    ) -> Endpoints<N> {
        let table = |families: &[&'static [Endpoint<N>]]| {
            let rows = families.iter().copied().flatten();
            let table: HashMap<_, _, _> = rows.clone().map(|row| (row.code, row)).collect();
            assert_eq!(table.len(), rows.count(), "two routes for one request code");
            table
        };
        Endpoints {
            broker: table(&[broker, name_server].concat()),
            name_server: table(name_server),
        }
    }

    pub fn find(&self, listener: Listener, code: i32) -> Option<&'static Endpoint<N>> {
        let table = match listener {
            Listener::Broker | Listener::WriteFront => &self.broker,
            Listener::NameServer => &self.name_server,
        };
        table.get(&code).copied()
    }

    /// The route of a request, if there is one and its client may take it. What another node passes on was admitted there.
    pub fn admit(&self, request: &Request, access: &Access) -> Result<&'static Endpoint<N>, Reply> {
        let endpoint = self.find(request.listener, request.code());
        let endpoint = endpoint.ok_or_else(|| unsupported::reply(request.code()))?;
        match (endpoint.audience, &request.client) {
            (Audience::Admin, Some(client)) => {
                client.refusal_as_admin(access).map_or(Ok(endpoint), Err)
            }
            _ => Ok(endpoint),
        }
    }

    /// All rows, sorted by code.
    pub fn all(&self) -> Vec<&'static Endpoint<N>> {
        let mut rows: Vec<_> = self.broker.values().copied().collect();
        rows.sort_by_key(|row| row.code);
        rows
    }
}

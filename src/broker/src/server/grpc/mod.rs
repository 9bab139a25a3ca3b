//! The gRPC transport, `apache.rocketmq.v2.MessagingService`. `docs/reference/grpc.md` is its
//! contract.
//!
//! Each call becomes one or more typed requests, which take the same path as those of remoting
//! clients. No call needs an earlier call at the same node, because a client that has failed over
//! sends its settings late or never. Receipt handles and transaction ids hold everything that any
//! node needs to serve them.
//!
//! `port` accepts connections, `methods` dispatches their calls, and `produce`, `consume`, `routes`
//! and `telemetry` serve the calls.

mod authority;
mod call;
mod connection;
mod consume;
mod framing;
mod handles;
mod libraries;
mod message;
mod methods;
mod port;
mod produce;
mod routes;
mod session;
mod status;
mod telemetry;

pub use self::connection::{Connection, Service};
pub use self::methods::serve_call;
pub(crate) use self::port::Port;

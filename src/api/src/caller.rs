//! Identity of a request's sender.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4};

use quorumlog_protocol::access::LoginId;
use quorumlog_protocol::header::{LANGUAGE_CPP, LANGUAGE_GO, LANGUAGE_JAVA, LANGUAGE_OTHER};
use serde::{Deserialize, Serialize};

/// The sender of a request. A forwarded request keeps the caller of the original request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller {
    /// The identity of the caller's connection.
    pub principal: Principal,
    /// Whether the connection may act as a broker of the cluster: it has proved the cluster secret,
    /// or no secret is enforced and its address is trusted.
    pub is_peer: bool,
    /// The user that signed the request.
    pub login: Login,
    /// The client's address, taken from the PROXY header if a trusted load balancer sent one.
    pub address: SocketAddr,
    /// The port on which the request arrived.
    pub listener: Listener,
    /// The client library that sent the request.
    pub sdk: Sdk,
}

impl Caller {
    /// The caller of requests that a node sends to its peers on its own behalf.
    pub const NODE: Caller = Caller {
        principal: Principal::Node,
        is_peer: true,
        login: Login::Exempt,
        address: SocketAddr::V4(SocketAddrV4::new(Ipv4Addr::UNSPECIFIED, 0)),
        listener: Listener::Broker,
        sdk: Sdk {
            language: Language(LANGUAGE_OTHER),
            version: 0,
        },
    };

    /// Returns the owner of the resources that the caller's requests use.
    pub fn owner(&self) -> Owner {
        match (self.principal, self.login.id()) {
            (Principal::Node, _) => Owner::Node,
            (_, Some(id)) => Owner::User(id),
            _ => Owner::of_address(self.address.ip()),
        }
    }

    /// Returns the address as it is stored in messages. The record format holds IPv4 only, so an
    /// IPv6 client is stored as 0.0.0.0 with its port.
    pub fn born_host(&self) -> SocketAddrV4 {
        let ip = match self.address.ip().to_canonical() {
            IpAddr::V4(ip) => ip,
            IpAddr::V6(_) => Ipv4Addr::UNSPECIFIED,
        };
        SocketAddrV4::new(ip, self.address.port())
    }
}

/// The unit among which limited resources are shared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Owner {
    /// The nodes of the group, and state whose creator is unknown.
    Node,
    /// All clients with one IPv4 address, or in one IPv6 /64 network.
    Address(IpAddr),
    /// All clients of one user.
    User(LoginId),
}

impl Owner {
    /// Returns the owner of a client at `ip`.
    pub fn of_address(ip: IpAddr) -> Owner {
        Owner::Address(match ip.to_canonical() {
            // One machine can use every address of its network.
            IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64).into(),
            ip => ip,
        })
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Owner::Node => out.write_str("a node"),
            Owner::Address(ip) => ip.fmt(out),
            Owner::User(_) => out.write_str("a user"),
        }
    }
}

/// The identity of a caller for access control. There is no default: each transport must
/// establish the principal of its connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Principal {
    /// A client without admin rights. Holds the address that `adminWhitelist` does not cover.
    Anonymous(IpAddr),
    /// A client on the node's own machine or in `adminWhitelist`, or a command that has proved the
    /// cluster secret to get admin rights.
    Admin,
    /// Another node of the group on its own behalf, or a client that has proved the cluster secret.
    Node,
}

quorumlog_tagged::tagged!(Principal { 0 => Anonymous(address), 1 => Admin, 2 => Node });

/// The result of authentication. The node that receives a request from a client decides it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Login {
    /// The request needs no user: authentication is off, its code is on the whitelist, or it comes
    /// from a node.
    Exempt,
    /// The user is verified, and its policies do not apply.
    Authenticated(LoginId),
    /// The user is verified, and its policies decide.
    Restricted(LoginId),
}

quorumlog_tagged::tagged!(Login { 0 => Exempt, 1 => Authenticated(id), 2 => Restricted(id) });

impl Login {
    /// Returns the id of the verified user.
    pub fn id(self) -> Option<LoginId> {
        match self {
            Login::Exempt => None,
            Login::Authenticated(id) | Login::Restricted(id) => Some(id),
        }
    }
}

/// The port on which a request arrived.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Listener {
    /// The broker port, `listenPort`.
    Broker,
    /// The port of the write front, `writeFrontPort`.
    WriteFront,
    /// The port of the built-in name server, `namesrvListenPort`.
    NameServer,
    /// The gRPC port, `grpcServerPort`.
    Grpc,
}

quorumlog_tagged::tagged!(Listener { 0 => Broker, 1 => WriteFront, 2 => NameServer, 3 => Grpc });

/// A client library and its version. Handlers use both to work around client defects.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sdk {
    /// The library's programming language.
    pub language: Language,
    /// The ordinal of RocketMQ's `MQVersion.Version` that the library reports.
    pub version: i32,
}

impl Sdk {
    /// Returns whether the library keeps waiting for a response after its connection has closed.
    pub fn ignores_closed_connections(self) -> bool {
        // The ordinal of `V5_0_0_SNAPSHOT`.
        const VERSION_5: i32 = 412;
        self.language == Language::GO
            || (self.language == Language::JAVA && self.version < VERSION_5)
    }

    /// Returns whether the library takes any error of an offset query for a missing offset, but
    /// repeats the query after a timeout.
    pub fn takes_errors_for_missing_offsets(self) -> bool {
        // The ordinal of `V5_0_0`, whose `RemoteBrokerOffsetStore` distinguishes the errors.
        const VERSION_WITH_DISTINCT_ERRORS: i32 = 413;
        self.language == Language::JAVA && self.version < VERSION_WITH_DISTINCT_ERRORS
    }
}

/// The programming language of a client library, numbered as in RocketMQ's `LanguageCode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Language(pub u8);

impl Language {
    /// The Java client, which `mqadmin` also uses.
    pub const JAVA: Language = Language(LANGUAGE_JAVA);
    /// The C++ client and the clients that wrap it.
    pub const CPP: Language = Language(LANGUAGE_CPP);
    /// The Go client.
    pub const GO: Language = Language(LANGUAGE_GO);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_addresses_are_stored_as_ipv4() {
        let cases = [
            ("10.0.0.9:4000", "10.0.0.9:4000"),
            ("[::ffff:10.0.0.9]:4000", "10.0.0.9:4000"),
            ("[2001:db8::1]:4000", "0.0.0.0:4000"),
        ];
        for (peer, stored) in cases {
            assert_eq!(
                Caller {
                    address: peer.parse().unwrap(),
                    ..Caller::NODE
                }
                .born_host(),
                stored.parse().unwrap(),
                "{peer}"
            );
        }
    }
}

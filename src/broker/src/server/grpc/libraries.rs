//! The table of gRPC client libraries. No other module treats one library differently from another.
//!
//! A row states facts about the source of specific versions. Any other version gets [`UNKNOWN`],
//! apart from the workarounds that it most likely still needs. `docs/reference/grpc.md` shows the
//! table.

use std::ops::RangeInclusive;

use quorumlog_api::Language;
use quorumlog_protocol::header::language_number;

/// The addresses that a route gives a client for each broker group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Routes {
    /// All nodes, running or not. The client uses the first address that works.
    AllNodes,
    /// All nodes, after `ipv4:` or `ipv6:`. The client joins the addresses with commas, which is a
    /// valid gRPC target only with that prefix.
    AllNodesPrefixed,
    /// The reachable nodes. The client needs every address to start, and picks one for each call.
    ReachableNodes,
    /// The first reachable node, or the group address.
    OneNode,
    /// The client's access point for this node's group, and one node for other groups.
    AccessPoint,
}

/// The kind of retry policy that a push consumer supports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Backoff {
    Listed,
    Exponential,
}

/// The reaction of a push consumer to a poll that has timed out. Renewal depends on it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FailedPoll {
    /// The consumer polls again with the same attempt id, if it sends ids at all.
    SameAttempt,
    /// The consumer polls again within a second, with a new attempt id.
    NewAttempt,
    /// The reaction is unknown, so the consumer's messages are renewed only for minutes.
    Unknown,
}

/// The behaviour of the broker towards some versions of one library.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Library {
    /// RocketMQ's name of the language.
    language: &'static str,
    /// The versions as the library reports them, which is not always the version of its package.
    versions: RangeInclusive<Version>,
    pub routes: Routes,
    pub failed_poll: FailedPoll,
    /// Whether the library sends a list of IP addresses as its TLS server name, which rustls
    /// rejects. `routes` then applies only to a client that has connected with such a list.
    pub sends_list_as_server_name: bool,
    /// Whether the library puts brackets around an IPv6 address, even if the route has them.
    pub adds_brackets: bool,
    /// Whether retries of a send are stored once. This requires that no use of the public API can
    /// give two sends the same client id and message id. Otherwise one of them would be lost.
    pub is_deduplicated: bool,
    pub backoff: Backoff,
}

type Version = [u32; 3];

/// The safest behaviour: the address that is known to work, and a duplicate rather than a loss.
const UNKNOWN: Library = Library {
    language: "",
    versions: [0; 3]..=[u32::MAX; 3],
    failed_poll: FailedPoll::Unknown,
    routes: Routes::AccessPoint,
    sends_list_as_server_name: false,
    adds_brackets: false,
    is_deduplicated: false,
    backoff: Backoff::Listed,
};

/// The known libraries. The first matching row applies.
const LIBRARIES: &[Library] = &[
    Library {
        language: "JAVA",
        versions: [5, 0, 2]..=[5, 2, 2],
        failed_poll: FailedPoll::SameAttempt,
        routes: Routes::AllNodes,
        is_deduplicated: true,
        ..UNKNOWN
    },
    Library {
        language: "GO",
        versions: [5, 1, 4]..=[5, 1, 4],
        failed_poll: FailedPoll::NewAttempt,
        routes: Routes::AllNodes,
        sends_list_as_server_name: true,
        adds_brackets: true,
        is_deduplicated: true,
        ..UNKNOWN
    },
    // The modules up to 5.1.3 report 5.0.1-rc1. Only 5.1.3 has the defect of the server name.
    Library {
        language: "GO",
        versions: [5, 0, 1]..=[5, 0, 1],
        routes: Routes::ReachableNodes,
        sends_list_as_server_name: true,
        adds_brackets: true,
        is_deduplicated: true,
        ..UNKNOWN
    },
    // The message id is kept in the application's object, which several sends can share.
    Library {
        language: "PYTHON",
        versions: [5, 0, 0]..=[5, 1, 2],
        failed_poll: FailedPoll::SameAttempt,
        routes: Routes::AllNodes,
        ..UNKNOWN
    },
    // Worker threads that start in the same millisecond have equal client ids and message ids.
    Library {
        language: "NODE_JS",
        versions: [1, 0, 8]..=[1, 0, 8],
        failed_poll: FailedPoll::SameAttempt,
        routes: Routes::AllNodesPrefixed,
        backoff: Backoff::Exponential,
        ..UNKNOWN
    },
    Library {
        language: "NODE_JS",
        backoff: Backoff::Exponential,
        ..UNKNOWN
    },
    // The application can set the message id. Calls are spread over all addresses, dead or alive.
    Library {
        language: "RUST",
        ..UNKNOWN
    },
];

/// Returns the language and the row of a client. `header` returns a header of its call.
pub(super) fn identify<'a>(header: impl Fn(&str) -> &'a str) -> (Language, &'static Library) {
    let language = match header("x-mq-language") {
        // The Node client reports the language HTTP.
        _ if header("user-agent").contains("grpc-node-js") => "NODE_JS",
        "GOLANG" => "GO",
        "DOT_NET" => "DOTNET",
        other => other,
    };
    let version = parse_version(header("x-mq-client-version")).unwrap_or_default();
    let matches = |row: &&Library| row.language == language && row.versions.contains(&version);
    let library = LIBRARIES.iter().find(matches).unwrap_or(&UNKNOWN);
    (Language(language_number(language)), library)
}

/// Parses the three leading numbers of a version such as `5.0.1-rc1`.
fn parse_version(text: &str) -> Option<Version> {
    let mut numbers = text.split(['.', '-']).map(|number| number.parse().ok());
    Some([numbers.next()??, numbers.next()??, numbers.next()??])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_known_versions_get_more_than_the_safest_behaviour() {
        for (language, version, routes, is_deduplicated) in [
            ("JAVA", "5.2.2", Routes::AllNodes, true),
            ("JAVA", "5.2.10", Routes::AccessPoint, false),
            ("JAVA", "", Routes::AccessPoint, false),
            ("GO", "5.1.4", Routes::AllNodes, true),
            ("GO", "5.0.1-rc1", Routes::ReachableNodes, true),
            ("PYTHON", "5.1.2", Routes::AllNodes, false),
            ("HTTP", "1.0.8", Routes::AllNodesPrefixed, false),
            ("HTTP", "1.0.9", Routes::AccessPoint, false),
            ("CPP", "5.1.1", Routes::AccessPoint, false),
        ] {
            let (_, row) = identify(|name| match name {
                "x-mq-language" => language,
                "x-mq-client-version" => version,
                "user-agent" if language == "HTTP" => "grpc-node-js/1.14.0",
                _ => "",
            });
            let found = (row.routes, row.is_deduplicated);
            assert_eq!(found, (routes, is_deduplicated), "{language} {version}");
        }
    }
}

//! Settings of the gRPC port.

use std::collections::BTreeSet;

use crate::read::{ConfigError, Source};

/// The settings of the gRPC service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GrpcConfig {
    /// The port (`grpcServerPort`), or 0 if the service is off.
    pub port: u16,
    /// Whether the file sets the port. Otherwise the node starts even if the port is taken.
    pub is_required: bool,
    /// Whether routes contain the address that the client has used (`grpcRouteToAccessPoint`).
    pub routes_to_access_point: bool,
    /// The namespaces that clients may use, apart from the empty one (`grpcSharedNamespaces`).
    pub shared_namespaces: BTreeSet<String>,
    /// Whether a message must have the type of its topic (`enableTopicMessageTypeCheck`).
    pub checks_message_type: bool,
    /// The latest delivery time of a message, in ms from now (`maxDelayTimeMills`).
    pub delay_max_ms: i64,
}

pub(crate) fn read(source: &Source<'_>) -> Result<GrpcConfig, ConfigError> {
    let names = source
        .text("grpcSharedNamespaces")
        .split([',', ';'])
        .map(str::trim);
    Ok(GrpcConfig {
        port: source.number("grpcServerPort")?,
        is_required: source.value("grpcServerPort").is_some(),
        routes_to_access_point: source.flag("grpcRouteToAccessPoint")?,
        shared_namespaces: names
            .filter(|name| !name.is_empty())
            .map(String::from)
            .collect(),
        checks_message_type: source.flag("enableTopicMessageTypeCheck")?,
        delay_max_ms: source.number("maxDelayTimeMills")?,
    })
}

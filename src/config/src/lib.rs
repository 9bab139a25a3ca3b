//! Parsing and validation of RocketMQ's configuration keys.
//!
//! The rest of the program sees only the validated [`Config`]. No key is ignored silently: each key
//! in a file is used, causes a warning with the reason, or causes a [`ConfigError`]. Defaults and
//! ranges come from the table in `keys`, which also generates `docs/reference/configuration.md`.

#![warn(missing_docs, clippy::missing_errors_doc)]
#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod acks;
mod agreement;
mod checks;
mod controller;
mod durability_settings;
mod group;
mod keys;
mod kinds;
mod limits;
pub mod live;
mod load;
mod name_server;
mod network;
mod node;
mod operations;
mod pair;
mod paths;
mod properties;
mod read;
mod reload;
mod replication;
mod retention;
#[cfg(test)]
mod tests;
mod typos;

pub use acks::{AckPolicy, Copies, ReplicaConfig};
pub use controller::{
    AddressClaim, CONTROLLERS_FILE, Inspection, LocalMachine, assign_voters,
    voters as controller_voters,
};
pub use group::PREFERRED_LEADER;
pub use group::{AddressError, MainSite, MembershipConfig, check_address, node_id};
pub use keys::{KeyError, check_public_key};
pub use kinds::{TimerConfig, TransactionConfig};
pub use limits::LimitsConfig;
pub use name_server::NameServerConfig;
pub use network::grpc::GrpcConfig;
pub use network::reach::{CLIENT_CHOICES, Reach, is_loopback};
pub use network::security::{
    AuthConfig, ClientConfig, SecretConfig, SecurityConfig, password_files,
};
pub use network::security_dir;
pub use network::tls::{ClientTlsConfig, IdentityFiles, ServerTlsConfig, TlsMode};
pub use network::{Access, AddressCheck};
pub use node::Config;
pub use operations::{LoggingConfig, WebConfig, without_secrets};
pub use pair::{BrokerRole, standby_broker_id};
pub use properties::variables::Variables;
pub use properties::{promoted, raw_properties, without_key};
pub use read::{ConfigError, ConfigErrors};
pub use reload::NeedsRestart;
pub use retention::RetentionConfig;

/// The Cargo profile of this build: `dev`, `release` or `dist`.
pub const PROFILE: &str = env!("BUILD_PROFILE");

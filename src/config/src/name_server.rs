//! The configuration of a standalone name server.

use std::net::SocketAddr;
use std::path::Path;

use super::limits::LimitsConfig;
use super::network::reach::Reach;
use super::network::security::{self, SecurityConfig};
use super::network::{self, Access, security_dir};
use super::properties::variables::Variables;
use super::read::{ConfigError, Source, read_file};
use super::{paths, typos};

/// The configuration of a standalone name server.
#[derive(Clone, Debug, PartialEq)]
pub struct NameServerConfig {
    /// The listen address (`bindAddress`, `listenPort`).
    pub address: SocketAddr,
    /// The operator's decision about other machines. It is never [`Reach::Undecided`].
    pub reach: Reach,
    /// The rights of source addresses.
    pub access: Access,
    /// The cluster secret and TLS. A standalone name server has no users.
    pub security: SecurityConfig,
    /// The limits on connections and their buffers.
    pub limits: LimitsConfig,
    /// Startup warnings for the operator.
    pub warnings: Vec<String>,
}

impl NameServerConfig {
    /// The keys that a name server reads, apart from those of TLS.
    pub(super) const KEYS: &'static [&'static str] = &[
        "listenPort",
        "bindAddress",
        "clientWhitelist",
        "adminWhitelist",
        "localAdminEnabled",
        "peerWhitelist",
        "proxyProtocolFrom",
        "securityDir",
        "clusterSecretFile",
        "clusterSecretMode",
        "machineMemoryBytes",
        "maxClientConnections",
        "maxClientBufferBytes",
    ];

    /// Reads RocketMQ's `namesrv.conf`. Returns the defaults if there is no file. The [`Variables`]
    /// of this process override both.
    ///
    /// # Errors
    ///
    /// Fails if the file cannot be read or contains an invalid value.
    pub fn load(path: Option<&Path>) -> Result<NameServerConfig, ConfigError> {
        let variables = Variables::of_process();
        match path {
            Some(path) => Self::read(&read_file(path)?, &variables, &path.display().to_string()),
            None => Self::read("", &variables, "the configuration"),
        }
    }

    /// Validates a configuration text. `file` is the name that errors and warnings use.
    ///
    /// # Errors
    ///
    /// Returns the first error in the text.
    pub fn parse(text: &str, file: &str) -> Result<NameServerConfig, ConfigError> {
        Self::read(text, &Variables::default(), file)
    }

    fn read(text: &str, variables: &Variables, file: &str) -> Result<Self, ConfigError> {
        const DEFAULT_PORT: u16 = 9876;
        let mut warnings = Vec::new();
        let source = Source::parse(text, file, &mut warnings)?;
        let mut source = source.with_variables(variables, &mut warnings)?;
        typos::check(&source)?;
        paths::resolve(&mut source, &mut warnings)?;
        security_dir::imply_encryption(&mut source);
        for key in source.properties().map(|property| property.key.as_str()) {
            if !Self::KEYS.contains(&key) && !key.starts_with("tls.") {
                warnings.push(source.warn(key, "has no effect on a standalone name server"));
            }
        }
        if source.flag("authenticationEnabled")? {
            return Err(source.error(
                "authenticationEnabled",
                "a standalone name server has no users, so it would serve routes to every client",
                "Remove the key. Require client certificates, or use the brokers' built-in name \
                 servers",
            ));
        }
        let port = match source.value("listenPort") {
            Some(_) => source.number("listenPort")?,
            None => DEFAULT_PORT,
        };
        let security = security::read(&source, &mut warnings)?;
        let reach = Reach::read(&source, &security)?;
        reach.check()?;
        let address = SocketAddr::new(reach.bind_address(&source)?, port);
        let access = network::access(&source, &security)?;
        if !address.ip().is_loopback() && access.is_open() {
            let text = "every machine that reaches this name server can list topics and brokers. \
                        Require client certificates, or restrict clientWhitelist \
                        (docs/guides/security.md)";
            warnings.push(text.to_string());
        }
        Ok(NameServerConfig {
            address,
            reach,
            access,
            security,
            limits: LimitsConfig::read(&source)?,
            warnings,
        })
    }
}

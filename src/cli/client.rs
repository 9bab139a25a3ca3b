//! Server selection (`--namesrv`, `--broker`), credentials, TLS and blocking requests for the
//! commands.

mod discovery;

use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use quorumlog_client::status::{self, Expected, GroupReport, Probe};
use quorumlog_client::tls::{self, ClusterSecret, SecureNet, TlsError};
use quorumlog_client::{ClientError, Connection, Connector, split_addresses};
use quorumlog_config::{ClientConfig, ClientTlsConfig, Config, SecretConfig, TlsMode, Variables};
use quorumlog_protocol::access::{Credentials, Secret};
use quorumlog_runtime::env::{Env, Net};
use tokio_rustls::TlsConnector;

pub(super) use self::discovery::{ServerArgs, concurrently, only_group};
use super::CliError;
pub(super) use quorumlog_client::{BrokerGroup, groups_of};

/// The name server addresses of `quorumlog cluster` with its default ports.
const NAMESRV: &str = "127.0.0.1:9876;127.0.0.1:9877;127.0.0.1:9878";

pub(super) const CREDENTIALS_HINT: &str =
    "Pass credentials with --client-config, or with QUORUMLOG_ACCESS_KEY and QUORUMLOG_SECRET_KEY";
pub(super) const TLS_HINT: &str = "Check the TLS settings of --client-config and of the nodes";

static IDENTITY: OnceLock<Identity> = OnceLock::new();

/// The credentials and the TLS settings with which this process connects to servers.
#[derive(Default)]
pub(super) struct Identity {
    pub credentials: Option<Credentials>,
    pub tls: Option<TlsConnector>,
    /// The proof of admin rights in a container whose node gives local addresses none.
    pub secret: Option<ClusterSecret>,
    /// The client configuration file, if there is one.
    pub file: Option<PathBuf>,
    /// The `namesrvAddr` in that file.
    pub name_servers: Option<String>,
}

impl Identity {
    /// Reads the identity from `file` and from the environment, and keeps it for this process.
    pub fn load(file: Option<PathBuf>) -> Result<(), CliError> {
        let identity = Identity::read(file, |warning| note!("warning: {warning}"))?;
        IDENTITY.get_or_init(|| identity);
        Ok(())
    }

    /// Returns the identity that `file` and the environment describe now. Passes each warning
    /// about the file to `warn`.
    pub fn read(file: Option<PathBuf>, warn: impl Fn(&str)) -> Result<Identity, CliError> {
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        let file = file.or_else(|| variable("QUORUMLOG_CLIENT_CONFIG").map(PathBuf::from));
        let config = file.as_deref().map(ClientConfig::load).transpose();
        let config = config.map_err(CliError::of)?.unwrap_or_default();
        for warning in &config.warnings {
            warn(warning);
        }
        let credentials = match ["QUORUMLOG_ACCESS_KEY", "QUORUMLOG_SECRET_KEY"].map(variable) {
            [None, None] => config.credentials,
            [Some(username), Some(password)] => Some(Credentials {
                username,
                password: Secret::new(password),
            }),
            _ => {
                return Err(CliError::new(
                    "the credentials are incomplete. Set both QUORUMLOG_ACCESS_KEY and \
                     QUORUMLOG_SECRET_KEY",
                ));
            }
        };
        let tls = config.tls.as_ref().map(tls::connector).transpose();
        let tls = tls.map_err(CliError::of)?;
        // The TLS settings of a client file take precedence, because they verify the server.
        let secret = SecretConfig::of_local_admin(&Variables::of_process());
        let secret = secret.filter(|_| tls.is_none()).and_then(|secret| {
            let report =
                |error: &TlsError| warn(&format!("continuing without admin rights: {error}"));
            ClusterSecret::load(&secret).inspect_err(report).ok()
        });
        Ok(Identity {
            credentials,
            secret,
            tls,
            file,
            name_servers: config.name_servers,
        })
    }

    /// Returns the loaded identity. It is anonymous if none was loaded.
    pub fn get() -> &'static Identity {
        IDENTITY.get_or_init(Identity::default)
    }

    /// Returns the network on which connections have this identity's TLS.
    pub fn net(&self) -> Arc<dyn Net> {
        match &self.tls {
            Some(tls) => SecureNet::of_tool(Env::real().net, tls.clone()),
            None => Env::real().net,
        }
    }

    /// Returns a connector with this identity.
    pub fn connector(&self, timeout: Duration) -> Connector {
        let net = match &self.secret {
            Some(secret) => SecureNet::of_admin(Env::real().net, secret.clone()),
            None => self.net(),
        };
        Connector::new(net, timeout).with_credentials(self.credentials.clone())
    }

    /// Returns the network of a command that runs on a node's machine. The cluster secret replaces
    /// the credentials, if the node has one.
    pub fn net_beside(&self, node: &Config) -> Result<Arc<dyn Net>, TlsError> {
        match node.security.secret {
            Some(_) => SecureNet::of_node(Env::real().net, &node.security, &[]),
            None if self.tls.is_none() && node.security.server_tls.mode == TlsMode::Enforcing => {
                let local = ClientTlsConfig {
                    authorities: None,
                    identity: None,
                };
                Ok(SecureNet::of_tool(Env::real().net, tls::connector(&local)?))
            }
            None => Ok(self.net()),
        }
    }
}

/// Returns a connector with the identity of this process.
pub(super) fn connector(timeout: Duration) -> Connector {
    Identity::get().connector(timeout)
}

/// Returns `NAMESRV_ADDR` as RocketMQ's tools do, or the client file's list, or [`NAMESRV`].
/// It is leaked, because `default_value_t` would keep the result from before the file was loaded.
pub(super) fn default_name_servers() -> &'static str {
    let set = std::env::var("NAMESRV_ADDR")
        .ok()
        .filter(|list| !list.is_empty());
    let of_file = || IDENTITY.get()?.name_servers.clone();
    set.or_else(of_file).map_or(NAMESRV, |list| list.leak())
}

/// A failed request, with the list of servers that were tried.
#[derive(Debug, thiserror::Error)]
#[error("{servers}: {source}")]
pub(super) struct RequestError {
    pub servers: String,
    pub source: ClientError,
}

impl RequestError {
    /// Returns the response code, or `None` if no server responded.
    pub fn code(&self) -> Option<i32> {
        self.source.code()
    }
}

/// Runs `call` on each server in a list such as `a:9876;b:9876`, until a server responds.
///
/// This function blocks, and must not be called from async code.
pub(super) fn call_first<T>(
    servers: &str,
    timeout: Duration,
    call: impl AsyncFn(&Connection) -> Result<T, ClientError>,
) -> Result<T, RequestError> {
    call_with(&connector(timeout), servers, call)
}

/// Like [`call_first`], with the identity and the timeout of `connector`.
pub(super) fn call_with<T>(
    connector: &Connector,
    servers: &str,
    call: impl AsyncFn(&Connection) -> Result<T, ClientError>,
) -> Result<T, RequestError> {
    let failed = |source| RequestError {
        servers: servers.to_owned(),
        source,
    };
    let result = block_on(connector.first_response(split_addresses(servers), call));
    result.flatten().map_err(failed)
}

/// Runs asynchronous requests to their end. Blocks.
pub(super) fn block_on<T>(requests: impl Future<Output = T>) -> Result<T, ClientError> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| ClientError::Closed(error.to_string()))?;
    let result = runtime.block_on(requests);
    // Do not wait for a DNS lookup that has timed out.
    runtime.shutdown_background();
    Ok(result)
}

/// Probes a group address of `group` from this machine. Blocks.
pub(super) fn probe(connector: &Connector, address: &str, group: &GroupReport) -> Probe {
    let expected = Expected {
        broker_name: &group.group,
        group: group.own().map_or("", |own| &own.group),
        log_id: group.own().and_then(|own| own.log_id),
    };
    let result = block_on(status::probe(connector, address, expected));
    result.unwrap_or_else(|error| Probe::Failed(error.to_string()))
}

/// Fetches the health report of a whole group from the node at `address`. Blocks.
pub(super) fn group_report(
    connector: &Connector,
    address: &str,
) -> Result<GroupReport, RequestError> {
    call_with(connector, address, async |node| {
        node.ask(&status::group_report()).await
    })
}

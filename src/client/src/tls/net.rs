//! A network whose outgoing connections and peer port use TLS.

use std::io;
use std::net::IpAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use quorumlog_config::SecurityConfig;
use quorumlog_limits::LogRateLimit;
use quorumlog_runtime::env::{HANDSHAKE_FAILED, Net, PeerListener, PeerStream, Trust};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::client::{connect, connector};
use super::cluster::{ADMIN_NAME, ClusterSecret};
use super::files::{HANDSHAKE_BYTE, TlsError};

static LINES: LogRateLimit = LogRateLimit::new();

type Opened<'a> = BoxFuture<'a, io::Result<Box<dyn PeerStream>>>;

/// Adds TLS to the connections of another network.
pub struct SecureNet {
    plain: Arc<dyn Net>,
    secret: Option<ClusterSecret>,
    /// TLS with certificates, for the connections that do not use the secret.
    certificates: Option<TlsConnector>,
    /// The addresses of the name servers, or `None` for a tool, to which all servers are alike.
    name_servers: Option<Vec<String>>,
}

impl SecureNet {
    /// Returns the network of a node, which is `plain` itself if the node uses no TLS. Blocks.
    ///
    /// # Errors
    ///
    /// Fails if a file cannot be read or is invalid.
    pub fn of_node(
        plain: Arc<dyn Net>,
        config: &SecurityConfig,
        name_servers: &[String],
    ) -> Result<Arc<dyn Net>, TlsError> {
        if config.secret.is_none() && config.client_tls.is_none() {
            return Ok(plain);
        }
        Ok(Arc::new(SecureNet {
            plain,
            secret: config
                .secret
                .as_ref()
                .map(ClusterSecret::load)
                .transpose()?,
            certificates: config.client_tls.as_ref().map(connector).transpose()?,
            name_servers: Some(name_servers.to_vec()),
        }))
    }

    /// Returns the network of a tool that uses TLS with certificates on every connection.
    pub fn of_tool(plain: Arc<dyn Net>, certificates: TlsConnector) -> Arc<dyn Net> {
        Arc::new(SecureNet {
            plain,
            secret: None,
            certificates: Some(certificates),
            name_servers: None,
        })
    }

    /// Returns the network of a tool that gets admin rights by proving the cluster secret.
    pub fn of_admin(plain: Arc<dyn Net>, secret: ClusterSecret) -> Arc<dyn Net> {
        Arc::new(SecureNet {
            plain,
            secret: Some(secret),
            certificates: None,
            name_servers: None,
        })
    }

    /// Connects with `open`, and performs the handshake that the server at `address` needs.
    async fn secure<'a>(
        &self,
        address: &str,
        open: impl Fn() -> Opened<'a>,
    ) -> io::Result<Box<dyn PeerStream>> {
        let servers = self.name_servers.as_ref();
        let is_name_server = servers.is_none_or(|all| all.iter().any(|server| server == address));
        let secret = self.secret.as_ref();
        if let Some(secret) =
            secret.filter(|secret| secret.config.covers_name_servers || !is_name_server)
        {
            // The name is not verified, and a host name may be one that TLS does not permit.
            let name = servers.map_or(ADMIN_NAME, |_| "node");
            match connect(&secret.client.clone().into(), name, open().await?).await {
                Ok(link) => return Ok(link),
                Err(error) => {
                    let error = rejected(&error, is_name_server);
                    if let Some(suppressed) = LINES.allow() {
                        tracing::warn!(suppressed, "cannot open a link to {address}: {error}");
                    }
                    // In permissive mode, the other end may not have the secret yet.
                    if secret.config.is_enforced {
                        return Err(error);
                    }
                }
            }
        }
        match self.certificates.as_ref().filter(|_| is_name_server) {
            Some(connector) => connect(connector, address, open().await?).await,
            None => open().await,
        }
    }
}

fn rejected(error: &io::Error, is_name_server: bool) -> io::Error {
    let alternative = if is_name_server {
        ", or set clusterSecretForNamesrv=false for RocketMQ's name server"
    } else {
        ""
    };
    io::Error::new(
        HANDSHAKE_FAILED,
        format!(
            "the TLS handshake failed ({error}): give both ends the same \
             clusterSecretFile{alternative}"
        ),
    )
}

impl Net for SecureNet {
    fn listen<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Box<dyn PeerListener>>> {
        self.plain.listen(address)
    }

    fn connect<'a>(&'a self, address: &'a str) -> Opened<'a> {
        Box::pin(self.secure(address, move || self.plain.connect(address)))
    }

    fn connect_from<'a>(&'a self, own: &'a str, address: &'a str) -> Opened<'a> {
        Box::pin(self.secure(address, move || self.plain.connect_from(own, address)))
    }

    fn resolve<'a>(&'a self, address: &'a str) -> BoxFuture<'a, io::Result<Vec<IpAddr>>> {
        self.plain.resolve(address)
    }

    fn avoid_last(&self, address: &str) {
        self.plain.avoid_last(address);
    }

    fn is_local(&self, ip: IpAddr) -> bool {
        self.plain.is_local(ip)
    }

    fn authenticate(
        &self,
        stream: Box<dyn PeerStream>,
        from: IpAddr,
    ) -> BoxFuture<'_, io::Result<(Box<dyn PeerStream>, Trust)>> {
        let Some(secret) = &self.secret else {
            return self.plain.authenticate(stream, from);
        };
        Box::pin(async move {
            // Larger reads bypass the buffer. The first byte alone could begin a plain frame too.
            let mut stream = BufReader::with_capacity(16, stream);
            if matches!(
                stream.fill_buf().await?,
                [HANDSHAKE_BYTE] | [HANDSHAKE_BYTE, 3, ..]
            ) {
                let link = TlsAcceptor::from(secret.server.clone())
                    .accept(stream)
                    .await?;
                Ok((Box::new(link) as Box<dyn PeerStream>, Trust::Proved))
            } else if secret.config.is_enforced {
                Err(io::Error::other(
                    "the caller does not use the cluster secret",
                ))
            } else {
                Ok((Box::new(stream) as Box<dyn PeerStream>, Trust::ByAddress))
            }
        })
    }
}

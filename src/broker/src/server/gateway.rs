//! The settings and limits that all client ports of a process share.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use quorumlog_client::tls::Acceptor;
use quorumlog_config::{Access, Config};
use quorumlog_limits::{Admission, Limits, LogRateLimit};
use quorumlog_raft::Group;
use tokio::sync::watch;

/// A client address that the server does not serve. The text is for that client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this server does not serve {0}: add the address to clientWhitelist in its configuration")]
pub(crate) struct Unlisted(pub IpAddr);

/// Checks that a client at `ip` is served, because it is listed or a member of `group`. Logs a
/// refusal. All ports that serve messages, routes or settings use this check.
pub(crate) async fn check_address(
    access: &Access,
    group: Option<&Group>,
    ip: IpAddr,
) -> Result<(), Unlisted> {
    static LINES: LogRateLimit = LogRateLimit::new();
    let ip = ip.to_canonical();
    if access.serves(ip) {
        return Ok(());
    }
    // The future is boxed to keep the task of a connection small.
    if let Some(group) = group
        && Box::pin(group.has_member_at(ip)).await
    {
        return Ok(());
    }
    if let Some(suppressed) = LINES.allow() {
        tracing::warn!(
            suppressed,
            "refused a client at {ip}, which is not in clientWhitelist"
        );
    }
    Err(Unlisted(ip))
}

/// The rules under which the client ports accept and keep connections.
pub struct Gateway {
    access: Access,
    /// The reloaded configuration of a node, which replaces `access`.
    loaded: Option<watch::Receiver<Arc<Config>>>,
    /// The group of a node, whose members are served.
    pub(super) group: Option<Group>,
    pub(super) limits: Arc<Limits>,
    pub(super) tls: Arc<Acceptor>,
    /// The idle timeout of a connection. It also limits the time to receive one frame, so a trickle
    /// of bytes cannot keep a connection open.
    pub(super) idle_max: Duration,
    needs_login: bool,
}

impl Gateway {
    /// Creates a gateway with RocketMQ's idle timeout (`serverChannelMaxIdleTimeSeconds`).
    pub fn new(access: Access, limits: Arc<Limits>, tls: Arc<Acceptor>) -> Gateway {
        Gateway {
            access,
            loaded: None,
            group: None,
            limits,
            tls,
            idle_max: Duration::from_secs(120),
            needs_login: false,
        }
    }

    /// Creates the gateway of a node. New connections get the whitelists of its last reload.
    pub fn of_node(
        loaded: watch::Receiver<Arc<Config>>,
        group: Group,
        limits: Arc<Limits>,
        tls: Arc<Acceptor>,
    ) -> Gateway {
        let needs_login = loaded.borrow().security.auth.authenticates;
        Gateway {
            loaded: Some(loaded),
            group: Some(group),
            ..Gateway::new(Access::default(), limits, tls).with_login(needs_login)
        }
    }

    /// Sets whether connections must log in.
    pub fn with_login(self, needs_login: bool) -> Gateway {
        Gateway {
            needs_login,
            ..self
        }
    }

    pub(super) fn access(&self) -> Access {
        match &self.loaded {
            Some(config) => config.borrow().access.clone(),
            None => self.access.clone(),
        }
    }

    /// Counts a new connection. Returns `None` if its address has too many.
    pub(super) fn arrive(&self, ip: IpAddr) -> Option<Admission> {
        let mut admission = self.limits.strangers.arrive(ip, self.needs_login);
        admission.occupy(ip).ok()?;
        Some(admission)
    }
}

#[cfg(test)]
impl Gateway {
    /// Creates a gateway with the default TLS settings.
    pub(crate) fn for_test(access: Access, limits: Arc<Limits>) -> Gateway {
        Gateway::new(
            access,
            limits,
            Arc::new(Acceptor::new(&Default::default()).unwrap()),
        )
    }
}

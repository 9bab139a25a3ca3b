//! The credentials and the TLS settings of a connection.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::OnceLock;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use parking_lot::Mutex;
use ring::hmac;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;

use super::frame::Frame;

static DEFAULT: OnceLock<Identity> = OnceLock::new();
/// The host from which each address was resolved.
static HOSTS: Mutex<BTreeMap<SocketAddr, ServerName<'static>>> = Mutex::new(BTreeMap::new());

thread_local! {
static OF_THREAD: RefCell<Option<Identity>> = const { RefCell::new(None) };
}

/// The way in which a client identifies itself. The default is anonymous and without TLS.
#[derive(Clone, Default)]
pub struct Identity {
    /// The user that signs every request.
    pub signer: Option<Signer>,
    /// The TLS settings. The server's certificate must name the host that was given to
    /// [`resolve`](super::resolve), or else the IP address.
    pub tls: Option<TlsConnector>,
}

impl Identity {
    /// Sets the identity of [`Connection::open`](super::Connection::open) for this process. Only
    /// the first call has an effect.
    pub fn set_default(identity: Identity) {
        DEFAULT.get_or_init(|| identity);
    }

    /// Overrides the default on this thread, for a test with a single-threaded runtime.
    pub fn set_for_thread(identity: Identity) {
        OF_THREAD.set(Some(identity));
    }

    pub(super) fn current() -> Identity {
        let own = OF_THREAD.with_borrow(Option::clone);
        own.or_else(|| DEFAULT.get().cloned()).unwrap_or_default()
    }
}

/// Records that `address` was resolved from `text`, which has the form `HOST:PORT`.
pub(super) fn remember_host(address: SocketAddr, text: &str) {
    if let Some((host, _)) = text.rsplit_once(':')
        && let Ok(name) = ServerName::try_from(host.to_owned())
    {
        HOSTS.lock().insert(address, name);
    }
}

/// Returns the name that the certificate of the server at `address` must contain.
pub(super) fn server_name(address: SocketAddr) -> ServerName<'static> {
    let host = HOSTS.lock().get(&address).cloned();
    host.unwrap_or_else(|| address.ip().into())
}

/// Signs requests as RocketMQ's `AclClientRPCHook` does.
#[derive(Clone)]
pub struct Signer {
    user: String,
    key: hmac::Key,
}

impl Signer {
    /// Creates the signer of a user.
    pub fn new(user: &str, password: &[u8]) -> Signer {
        Signer {
            user: user.to_owned(),
            key: hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, password),
        }
    }

    /// Adds the user's name and the signature to a request.
    pub fn sign(&self, frame: Frame) -> Frame {
        let mut frame = frame.with("AccessKey", &self.user);
        frame.ext.remove("Signature");
        let mut mac = hmac::Context::with_key(&self.key);
        frame
            .ext
            .values()
            .for_each(|value| mac.update(value.as_bytes()));
        mac.update(&frame.body);
        frame.with("Signature", STANDARD.encode(mac.sign()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_must_name_the_host_from_which_the_address_was_resolved() {
        let address = SocketAddr::from(([192, 0, 2, 1], 10911));
        assert_eq!(server_name(address).to_str(), "192.0.2.1");
        remember_host(address, "mq.example.com:10911");
        assert_eq!(server_name(address).to_str(), "mq.example.com");
    }
}

//! The interface through which a simulator replaces the operating system.
//!
//! The harness starts servers, connects to them and reads the wall clock. After [`install`], a
//! simulator does all three, so the same clusters and clients run on virtual time. `quorumlog-sim`
//! implements the interface, and this crate stays independent of the broker.

use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::process::{Command, ExitStatus};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use futures_util::future::BoxFuture;
use rustix::process::Signal;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

static INSTALLED: OnceLock<Box<dyn Simulator>> = OnceLock::new();
static DISCARDS_ON_CLOSE: AtomicBool = AtomicBool::new(false);

/// A connected socket.
pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// A simulated machine.
pub trait Simulator: Send + Sync {
    /// Starts a simulated process with the arguments and the environment of `command`. The process
    /// appends its output to `log`.
    fn spawn(&self, command: &Command, log: File) -> Box<dyn SimulatedProcess>;
    /// Connects to a port of a simulated process.
    fn connect(&self, to: SocketAddr) -> BoxFuture<'_, io::Result<Box<dyn Stream>>>;
    /// Returns the simulated wall clock in milliseconds since the Unix epoch.
    fn wall_ms(&self) -> i64;
}

/// A process of a [`Simulator`].
pub trait SimulatedProcess: Send + Sync {
    /// Delivers a signal. SIGKILL and SIGSTOP have taken effect when the call returns.
    fn signal(&self, signal: Signal);
    /// Returns the exit status if the process has exited.
    fn status(&self) -> Option<ExitStatus>;
}

/// Makes the harness use `simulator` until this process exits.
///
/// # Panics
///
/// Panics if a simulator is already installed.
pub fn install(simulator: Box<dyn Simulator>) {
    let is_first = INSTALLED.set(simulator).is_ok();
    assert!(is_first, "a simulator is already installed");
}

/// Returns the simulator that replaces the operating system, if one is installed.
pub fn installed() -> Option<&'static dyn Simulator> {
    INSTALLED.get().map(Box::as_ref)
}

/// Makes all later TCP connections of this process discard their undelivered data when they close.
/// Otherwise the kernel keeps retransmitting, and a request can arrive minutes later.
pub fn discard_on_close() {
    DISCARDS_ON_CLOSE.store(true, Ordering::Relaxed);
}

/// Connects over TCP without Nagle's algorithm, or over the simulator's network.
///
/// # Errors
///
/// Fails if the connection cannot be established.
pub async fn connect(to: SocketAddr) -> io::Result<Box<dyn Stream>> {
    if let Some(simulator) = installed() {
        return simulator.connect(to).await;
    }
    let stream = TcpStream::connect(to).await?;
    stream.set_nodelay(true)?;
    if DISCARDS_ON_CLOSE.load(Ordering::Relaxed) {
        stream.set_zero_linger()?;
    }
    Ok(Box::new(stream))
}

/// Returns the system's or the simulator's wall clock in milliseconds since the Unix epoch.
pub fn wall_ms() -> i64 {
    if let Some(simulator) = installed() {
        return simulator.wall_ms();
    }
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| since.as_millis() as i64)
}

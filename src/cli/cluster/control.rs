//! The control socket, over which `cluster kill` and `cluster restart` reach the running cluster.
//!
//! The socket is an abstract Unix socket that is named after the base port. Like a port, it belongs
//! to a network namespace and leaves no file. A connection carries one request and one response,
//! both in JSON. Only root and the user who started the cluster may send a request.

use std::io;
use std::time::Duration;

use serde::{Serialize, de::DeserializeOwned};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::timeout;

use super::actions::Action;
use crate::CliError;

const MESSAGE_BYTES_MAX: u64 = 64 * 1024;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// This limit includes the wait for the self-test and for earlier requests.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(180);

/// The output of an action, or its error message.
type Response = Result<String, String>;

fn address(base_port: u16) -> String {
    format!("\0quorumlog-cluster-{base_port}")
}

pub(super) fn listen(base_port: u16) -> Result<UnixListener, CliError> {
    UnixListener::bind(address(base_port)).map_err(|error| {
        CliError::new(match error.kind() {
            io::ErrorKind::AddrInUse => format!(
                "a cluster is already running with the base port {base_port}. Stop it, or choose \
                 other ports with --base-port"
            ),
            _ => format!("cannot open the control socket: {error}"),
        })
    })
}

/// Makes the running cluster perform `action`, and returns the output.
pub(super) async fn request(base_port: u16, action: &Action) -> Result<String, CliError> {
    let mut stream = UnixStream::connect(address(base_port))
        .await
        .map_err(|error| {
            CliError::new(format!(
                "no cluster is running with the base port {base_port}: {error}. Start `quorumlog \
             cluster`, or pass its --base-port"
            ))
        })?;
    let lost = |error: io::Error| {
        CliError::unknown(format!(
            "`quorumlog cluster` has not responded: {error}. Check its output"
        ))
    };
    write(&mut stream, action).await.map_err(lost)?;
    let response: Response = read(&mut stream, RESPONSE_TIMEOUT).await.map_err(lost)?;
    response.map_err(CliError::new)
}

/// Reads one request, and responds with the result of `perform`.
pub(super) async fn respond(
    mut stream: UnixStream,
    perform: impl AsyncFnOnce(Action) -> Result<String, CliError>,
) -> io::Result<()> {
    let action = read(&mut stream, REQUEST_TIMEOUT).await?;
    let owner = rustix::process::geteuid().as_raw();
    let response: Response = if [0, owner].contains(&stream.peer_cred()?.uid()) {
        perform(action).await.map_err(|error| error.to_string())
    } else {
        Err(format!(
            "the cluster belongs to the user with id {owner}. Run the command as that user"
        ))
    };
    write(&mut stream, &response).await
}

async fn write(stream: &mut UnixStream, message: &impl Serialize) -> io::Result<()> {
    stream.write_all(&serde_json::to_vec(message)?).await?;
    stream.shutdown().await
}

async fn read<T: DeserializeOwned>(stream: &mut UnixStream, limit: Duration) -> io::Result<T> {
    let mut bytes = Vec::new();
    timeout(
        limit,
        stream.take(MESSAGE_BYTES_MAX).read_to_end(&mut bytes),
    )
    .await??;
    Ok(serde_json::from_slice(&bytes)?)
}

//! The error type of the remoting client.

use std::fmt::Display;
use std::io::ErrorKind;
use std::time::Duration;

use quorumlog_protocol::remarks::RemarkCause;
use quorumlog_runtime::env::HANDSHAKE_FAILED;

/// The reason why a request did not succeed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ClientError {
    /// Name resolution, the TCP connect or the TLS handshake failed or timed out. The request was
    /// not sent.
    #[error("cannot connect to {address}: {reason}")]
    Connect {
        /// The server's `host:port`.
        address: String,
        /// The operating system's error, or the timeout.
        reason: String,
        /// The kind of that error.
        kind: ErrorKind,
    },
    /// The connection ended before the response arrived. The server may have executed the request.
    #[error("connection closed: {0}")]
    Closed(String),
    /// No response arrived in time. The server may have executed the request, or may still do so.
    #[error("no response within {0:?}")]
    Timeout(Duration),
    /// The server responded with a code other than `SUCCESS`.
    #[error("the server responded with code {code}: {remark}")]
    Code {
        /// A code from [`quorumlog_protocol::codes::response`].
        code: i32,
        /// The server's explanation; empty if the response has none.
        remark: String,
    },
    /// The response could not be decoded.
    #[error("malformed response: {0}")]
    Malformed(String),
}

impl ClientError {
    /// Returns the response code, or `None` if no valid response arrived.
    pub fn code(&self) -> Option<i32> {
        match self {
            ClientError::Code { code, .. } => Some(*code),
            _ => None,
        }
    }

    /// Returns the cause of a rejection, if it is a cause that only the remark identifies.
    pub fn remark_cause(&self) -> Option<RemarkCause> {
        match self {
            ClientError::Code { code, remark } => RemarkCause::of(*code, remark),
            _ => None,
        }
    }

    /// Returns whether the server has marked its response as a definite refusal: the request has
    /// had no effect, and never will.
    pub fn is_refusal(&self) -> bool {
        matches!(self, ClientError::Code { remark, .. } if remark.starts_with("[REFUSED]"))
    }

    /// Returns whether the machine responded that no process listens on the port.
    pub fn is_closed_port(&self) -> bool {
        matches!(self, ClientError::Connect { kind, .. } if *kind == ErrorKind::ConnectionRefused)
    }

    /// Returns whether the TCP connect succeeded, and the TLS handshake then failed.
    pub fn is_failed_handshake(&self) -> bool {
        // A server without TLS closes the connection.
        matches!(self, ClientError::Connect { kind, .. }
            if *kind == HANDSHAKE_FAILED || self.is_closed_by_server())
    }

    /// Returns whether the server accepted the connection, and closed it without a response.
    pub fn is_closed_by_server(&self) -> bool {
        match self {
            ClientError::Connect { kind, .. } => {
                matches!(kind, ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset)
            }
            other => matches!(other, ClientError::Closed(_)),
        }
    }

    pub(super) fn malformed(cause: impl Display) -> ClientError {
        ClientError::Malformed(cause.to_string())
    }
}

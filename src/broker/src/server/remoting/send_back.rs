//! Failed send-backs of clients that ignore the response code.
//!
//! The Go client up to v2.1.2 takes every response to a send-back as a success
//! (`pushConsumer.sendMessageBack`), and then commits an offset beyond the message. After a timeout
//! it keeps the message, and consumes it again. A failure is therefore reported by not responding.
//! All versions of that client report the same protocol version, so the rule covers all of them.

use std::net::SocketAddr;

use quorumlog_limits::LogRateLimit;
use quorumlog_protocol::codes::request;
use quorumlog_protocol::frame::Reply;
use quorumlog_protocol::header::{Header, LANGUAGE_GO};
use quorumlog_runtime::sabotage::{self, Sabotage};

static WITHHELD_LINES: LogRateLimit = LogRateLimit::new();

/// Returns whether the sender of a request would skip a message after an error response.
pub(super) fn ignores_errors(header: &Header) -> bool {
    header.code == request::CONSUMER_SEND_MSG_BACK
        && header.language == LANGUAGE_GO
        && !sabotage::on(Sabotage::FailedSendBackAnswered)
}

/// Logs the error that a client does not receive.
pub(super) fn log_withheld(client: SocketAddr, error: &Reply) {
    if let Some(suppressed) = WITHHELD_LINES.allow() {
        tracing::warn!(
            %client, code = error.code, reason = error.remark.as_deref(), suppressed,
            "a send-back of a Go client failed. The client gets no response, so that it keeps \
             the message (docs/reference/clients.md#failed-send-backs)"
        );
    }
}

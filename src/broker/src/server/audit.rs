//! The audit log: admin requests, failed logins and denied requests.
//!
//! The node that a client is connected to writes the line, because only that node knows the final
//! outcome. The lines have the `tracing` target `audit`. They quote only the listed parts of a
//! request, so they contain no password.

mod arguments;

use std::net::SocketAddr;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use quorumlog_api::{Cause, Outcome};
use quorumlog_limits::LogRateLimit;
use quorumlog_protocol::codes::request as code;
use quorumlog_protocol::frame::Frame;

use crate::routing::endpoint::authorizer::{Authorizer, Knowledge};

/// The largest body that is parsed for a rejected request, whose sender may lack rights.
const REJECTED_BODY_BYTES_MAX: usize = 4096;
const REJECTED: &str = "rejected";

/// A kind of rejected request. Anyone can cause these, so at most one line per second is written.
pub(super) struct Rejections {
    pub reason: &'static str,
    count: AtomicU64,
    lines: LogRateLimit,
}

/// Requests and page views without valid credentials.
pub(super) static FAILED_LOGINS: Rejections = Rejections::new("authentication");
/// Requests for which the caller lacks the right.
pub(super) static DENIALS: Rejections = Rejections::new("authorization");

impl Rejections {
    const fn new(reason: &'static str) -> Rejections {
        Rejections {
            reason,
            count: AtomicU64::new(0),
            lines: LogRateLimit::new(),
        }
    }

    /// Returns the number of rejections since the process started.
    pub fn count(&self) -> u64 {
        self.count.load(Relaxed)
    }

    /// Records a rejection. `detail` must not contain text that could be a password.
    pub fn record(&self, client: SocketAddr, request: &str, detail: &str) {
        self.count.fetch_add(1, Relaxed);
        if let Some(suppressed) = self.lines.allow() {
            tracing::warn!(
                target: "audit", %client, request, detail, suppressed,
                "audit: {} failed", self.reason
            );
        }
    }
}

/// Records a failed login. The name is quoted only if it is a user's, because a client may have
/// swapped its name and its password.
pub(super) fn failed_login(authorizer: &Authorizer, client: SocketAddr, request: &str, name: &str) {
    // A node that has not loaded the user yet rejects valid logins too.
    if authorizer.knowledge_of(name) == Knowledge::Loading {
        return;
    }
    let detail = match authorizer.users().get(name) {
        _ if name.is_empty() => "no credentials".to_string(),
        None => "unknown user".to_string(),
        Some(user) if user.login.is_none() => format!("User:{name} is disabled"),
        Some(_) => format!("wrong password for User:{name}"),
    };
    FAILED_LOGINS.record(client, request, &detail);
}

/// Returns RocketMQ's name of a request code.
pub(super) fn request_name(request_code: i32) -> &'static str {
    let found = code::ALL.iter().find(|(known, _)| *known == request_code);
    found.map_or("unknown", |(_, name)| name)
}

/// An admin request in progress. Dropping it writes its line, so a client cannot avoid the line by
/// disconnecting before the response.
pub(super) struct AdminRequest {
    client: SocketAddr,
    user: Option<String>,
    code: i32,
    header: String,
    body: Bytes,
    /// The result for the line, or `None` if [`DENIALS`] has recorded the request.
    result: Option<&'static str>,
}

impl AdminRequest {
    pub fn of(client: SocketAddr, frame: &Frame, user: Option<String>) -> Box<AdminRequest> {
        Box::new(AdminRequest {
            client,
            user,
            code: frame.header.code,
            header: arguments::of_header(frame),
            body: frame.body.clone(),
            result: Some("unknown"),
        })
    }
}

impl Drop for AdminRequest {
    fn drop(&mut self) {
        let Some(result) = self.result else { return };
        let body = arguments::of_body(self.code, &self.body).unwrap_or_default();
        tracing::info!(
            target: "audit",
            client = %self.client,
            user = self.user,
            request = request_name(self.code),
            arguments = format!("{}{body}", self.header).trim_end(),
            result,
            "audit: admin request"
        );
    }
}

/// Writes the audit line of a finished request, if it needs one.
pub(super) fn finished(
    client: SocketAddr,
    request_code: i32,
    admin: Option<Box<AdminRequest>>,
    outcome: &Outcome,
) {
    let result = match outcome {
        Ok(_) => Some("done"),
        Err(refusal) if refusal.cause() == Some(Cause::Denied) => {
            DENIALS.record(client, request_name(request_code), &refusal.to_string());
            None
        }
        Err(refusal) if refusal.is_definite() => Some(REJECTED),
        Err(_) => Some("unknown"),
    };
    if let Some(mut admin) = admin {
        if result == Some(REJECTED) && admin.body.len() > REJECTED_BODY_BYTES_MAX {
            admin.body.clear();
        }
        admin.result = result;
    }
}

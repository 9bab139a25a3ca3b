//! The audit log: admin requests, failed logins and denied requests.
//!
//! The node that a client is connected to writes the line, because only that node knows the final
//! outcome. The lines have the `tracing` target `audit`. They quote only the listed parts of a
//! request, so they contain no password.

use std::fmt::Write;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use crate::api::{Cause, Outcome};
use crate::cluster::endpoint::authorizer::Authorizer;
use crate::limits::LogRateLimit;
use crate::protocol::codes::request as code;
use crate::protocol::frame::Frame;

/// The header fields that name the object of an admin request.
const FIELDS: [&str; 14] = [
    "topic",
    "group",
    "groupName",
    "consumerGroup",
    "producerGroup",
    "username",
    "subject",
    "resource",
    "brokerName",
    "brokerId",
    "node",
    "namespace",
    "key",
    "outcome",
];
/// The requests whose bodies name their objects, and hold no secret.
const WITH_BODY: [i32; 5] = [
    code::UPDATE_AND_CREATE_TOPIC_LIST,
    code::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP,
    code::SET_MESSAGE_REQUEST_MODE,
    code::AUTH_CREATE_ACL,
    code::AUTH_UPDATE_ACL,
];
const BODY_BYTES_MAX: usize = 1024;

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
            tracing::warn!(target: "audit", %client, request, detail, suppressed, "audit: {} failed", self.reason);
        }
    }
}

/// Records a failed login. The name is quoted only if it is a user's, because a client may have
/// swapped its name and its password.
pub(super) fn failed_login(authorizer: &Authorizer, client: SocketAddr, request: &str, name: &str) {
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

/// The part of an audit line that is known when an admin request arrives.
pub(super) struct AdminRequest {
    user: Option<String>,
    arguments: String,
}

impl AdminRequest {
    pub fn of(frame: &Frame, user: Option<String>) -> Box<AdminRequest> {
        let mut arguments = String::new();
        for name in FIELDS {
            if let Some(value) = frame.header.ext.text(name) {
                let _never_fails = write!(arguments, "{name}={value:.255} ");
            }
        }
        if WITH_BODY.contains(&frame.header.code) {
            let body = &frame.body[..frame.body.len().min(BODY_BYTES_MAX)];
            arguments.push_str(&String::from_utf8_lossy(body));
        }
        Box::new(AdminRequest { user, arguments })
    }
}

/// Writes the audit line of a finished request, if it needs one.
pub(super) fn finished(
    client: SocketAddr,
    request_code: i32,
    admin: Option<&AdminRequest>,
    outcome: &Outcome,
) {
    match (outcome, admin) {
        (Err(refusal), _) if refusal.cause() == Some(Cause::Denied) => {
            DENIALS.record(client, request_name(request_code), &refusal.to_string());
        }
        (_, Some(AdminRequest { user, arguments })) => {
            let result = match outcome {
                Ok(_) => "done",
                Err(refusal) if refusal.is_definite() => "rejected",
                Err(_) => "unknown",
            };
            let (request, arguments) = (request_name(request_code), arguments.trim_end());
            tracing::info!(target: "audit", %client, user, request, arguments, result, "audit: admin request");
        }
        _ => {}
    }
}

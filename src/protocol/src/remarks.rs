//! The causes of a rejection that only the remark of the response identifies.
//!
//! RocketMQ's protocol has one response code for several causes, and clients depend on those codes.
//! This module is the only place that recognizes a cause by its English words. The nodes build
//! their remarks from the same constants. Released nodes and RocketMQ send these words, so they
//! never change.

use super::codes::response::{NO_PERMISSION, SYSTEM_ERROR};

/// The start of quorumlog's remark for a wrong or disabled login.
pub const LOGIN_FAILED: &str = "authentication failed";
/// The words after the user's name in the remark for a missing right.
pub const NO_RIGHT: &str = "has no permission";
/// The start of the remark for a lookup without a result.
pub const MESSAGE_MISSING: &str = "can not find message";
/// The exception with which RocketMQ responds before it has sampled its throughput.
const NO_SAMPLE: &str = "java.util.NoSuchElementException";

/// A cause that has no response code of its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RemarkCause {
    /// The server has not accepted the credentials.
    LoginFailed,
    /// The user has logged in, but lacks a right for the request.
    NoRight,
    /// No message starts at the requested position.
    NoMessage,
    /// A RocketMQ broker has no runtime info yet. Its first sample is due 1 s after its start.
    NoSample,
}

impl RemarkCause {
    /// Returns the cause of a response, or `None` if the remark names none of these causes.
    pub fn of(code: i32, remark: &str) -> Option<RemarkCause> {
        match code {
            NO_PERMISSION if remark.starts_with(LOGIN_FAILED) => Some(RemarkCause::LoginFailed),
            NO_PERMISSION if remark.contains(NO_RIGHT) => Some(RemarkCause::NoRight),
            SYSTEM_ERROR if remark.starts_with(MESSAGE_MISSING) => Some(RemarkCause::NoMessage),
            SYSTEM_ERROR if remark.starts_with(NO_SAMPLE) => Some(RemarkCause::NoSample),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remarks_of_released_servers_are_recognized() {
        let login = "authentication failed: check the accessKey and the secretKey";
        let right = "User:app has no permission to access Topic:t from 10.0.0.1";
        let message = "can not find message by the offset, 7";
        let sample = "java.util.NoSuchElementException, java.util.LinkedList.getLast";
        for (code, remark, cause) in [
            (16, login, Some(RemarkCause::LoginFailed)),
            (16, right, Some(RemarkCause::NoRight)),
            (1, message, Some(RemarkCause::NoMessage)),
            (1, sample, Some(RemarkCause::NoSample)),
            (16, "the topic is not readable", None),
            (1, login, None),
        ] {
            assert_eq!(RemarkCause::of(code, remark), cause, "{code} {remark}");
        }
    }
}

//! Classifies a send attempt by its response, as `docs/reference/durability.md#send-results`
//! specifies: stored, certainly not stored, or unknown. Every doubtful case is unknown.

use super::code;
use super::connection::WireError;
use super::frame::Frame;

/// The location of an acknowledged message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stored {
    /// Id of the queue that stores the message.
    pub queue: i32,
    /// Queue offset of the stored message. For a batch, the offset of its first message.
    pub offset: i64,
    /// Offset message id. For a batch, all ids separated by commas.
    pub id: String,
    /// Commit log position encoded in the first offset message id.
    pub position: Option<i64>,
    /// Response code: 0, or a code that means stored on fewer replicas than requested.
    pub code: i32,
}

/// The outcome of one send attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SendOutcome {
    /// The message is stored.
    Ok(Stored),
    /// The message is not stored, and never will be.
    Fail {
        /// Response code, or -1 if the connection could not be established.
        code: i32,
        /// Response remark or error text.
        remark: String,
    },
    /// The outcome is unknown: the message may be stored at most once, now or later.
    Info {
        /// Response code, if a response arrived.
        code: Option<i32>,
        /// Response remark or error text.
        why: String,
    },
}

impl SendOutcome {
    /// Returns the location of the message if it was acknowledged.
    pub fn stored(&self) -> Option<&Stored> {
        match self {
            SendOutcome::Ok(stored) => Some(stored),
            SendOutcome::Fail { .. } | SendOutcome::Info { .. } => None,
        }
    }
}

/// Remark prefixes of `SYSTEM_BUSY` responses to requests that were rejected before processing.
const REJECTED_PREFIXES: [&str; 2] = ["[REJECTREQUEST]", "[OVERLOAD]"];

/// Classifies the response to a send, or the error that prevented a response.
pub fn classify(reply: Result<Frame, WireError>) -> SendOutcome {
    let frame = match reply {
        Ok(frame) => frame,
        Err(error @ WireError::Connect { .. }) => {
            return SendOutcome::Fail {
                code: -1,
                remark: error.to_string(),
            };
        }
        Err(error) => {
            return SendOutcome::Info {
                code: None,
                why: error.to_string(),
            };
        }
    };
    let remark = frame.remark_text().to_owned();
    match frame.code {
        // Codes 11 and 12 mean that a majority has the message, but more replicas were requested.
        // Code 10 guarantees nothing.
        code::SUCCESS | code::SLAVE_NOT_AVAILABLE | code::FLUSH_SLAVE_TIMEOUT => {
            match stored(&frame) {
                Some(stored) => SendOutcome::Ok(stored),
                None => SendOutcome::Info {
                    code: Some(frame.code),
                    why: format!(
                        "success without queueId, queueOffset or msgId: {:?}",
                        frame.ext
                    ),
                },
            }
        }
        code if means_not_stored(code, &remark) => SendOutcome::Fail { code, remark },
        code => SendOutcome::Info {
            code: Some(code),
            why: remark,
        },
    }
}

fn means_not_stored(reply: i32, remark: &str) -> bool {
    if remark.starts_with("[UNKNOWN]") {
        return false;
    }
    if remark.starts_with("[REFUSED]") {
        return true;
    }
    match reply {
        code::MESSAGE_ILLEGAL
        | code::SERVICE_NOT_AVAILABLE
        | code::NO_PERMISSION
        | code::TOPIC_NOT_EXIST
        | code::INVALID_PARAMETER => true,
        code::SYSTEM_BUSY => REJECTED_PREFIXES
            .iter()
            .any(|prefix| remark.starts_with(prefix)),
        _ => false,
    }
}

fn stored(frame: &Frame) -> Option<Stored> {
    let id = frame.ext.get("msgId")?.clone();
    Some(Stored {
        queue: i32::try_from(frame.number("queueId")?).ok()?,
        offset: frame.number("queueOffset")?,
        position: position_of(&id),
        id,
        code: frame.code,
    })
}

/// Decodes the commit log position: the last 16 hex digits of an offset message id.
fn position_of(id: &str) -> Option<i64> {
    let first = id.split(',').next()?;
    let at = first.len().checked_sub(16)?;
    i64::from_str_radix(first.get(at..)?, 16).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply(code: i32, remark: &str) -> Result<Frame, WireError> {
        let mut frame = Frame::request(code);
        frame.remark = Some(remark.to_owned());
        Ok(frame)
    }

    #[test]
    fn responses_are_classified_as_documented() {
        let words = "in-sync replicas not enough";
        for (code, remark, not_stored) in [
            (1, format!("[REFUSED] {words}: no lease"), true),
            (1, format!("[UNKNOWN] {words}: no commit in time"), false),
            (1, words.to_owned(), false),
            (2, "[REJECTREQUEST]system busy".to_owned(), true),
            (2, "[OVERLOAD]system busy".to_owned(), true),
            (2, "busy".to_owned(), false),
            (3, String::new(), false),
            (10, String::new(), false),
            (13, String::new(), true),
            (14, "disk full".to_owned(), true),
            (14, "[UNKNOWN] disk full".to_owned(), false),
            (16, String::new(), true),
            (17, String::new(), true),
            (29, String::new(), true),
            (1500, String::new(), false),
        ] {
            let outcome = classify(reply(code, &remark));
            assert_eq!(
                matches!(outcome, SendOutcome::Fail { .. }),
                not_stored,
                "{code} {remark:?} became {outcome:?}"
            );
            assert_eq!(outcome.stored(), None);
        }
    }

    #[test]
    fn success_names_queue_offset_and_position() {
        let frame = Frame::request(0)
            .with("msgId", "0A00000100002A9F00000000000003E8")
            .with("queueId", 2)
            .with("queueOffset", 7);
        let outcome = classify(Ok(frame));
        let stored = outcome.stored().unwrap();
        assert_eq!(
            (stored.queue, stored.offset, stored.position),
            (2, 7, Some(1000))
        );
        assert!(matches!(
            classify(Ok(Frame::request(0))),
            SendOutcome::Info { .. }
        ));
    }

    #[test]
    fn only_a_connect_error_proves_that_nothing_was_sent() {
        let to = "127.0.0.1:1".parse().unwrap();
        let why = String::new();
        assert!(matches!(
            classify(Err(WireError::Connect { to, why })),
            SendOutcome::Fail { .. }
        ));
        for error in [
            WireError::Closed(String::new()),
            WireError::Timeout(std::time::Duration::ZERO),
            WireError::Malformed(String::new()),
        ] {
            assert!(matches!(classify(Err(error)), SendOutcome::Info { .. }));
        }
    }
}

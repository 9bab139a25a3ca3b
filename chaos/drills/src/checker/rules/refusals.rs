//! Responses without a majority (I-11). A send that begins after the loss is not acknowledged until
//! the majority returns, and no send is acknowledged after the lease expires. Every send completes
//! in time, and a system error states whether the message was refused or its outcome is unknown.

use std::time::Duration;

use crate::checker::index::{End, Index, Op};
use crate::checker::report::Findings;
use crate::checker::{Invariant, Options};
use crate::history::{Call, nanos};
use crate::wire::code;

const WORDS: &str = "in-sync replicas not enough";

pub fn check(index: &Index<'_>, options: &Options, findings: &mut Findings) {
    let lease = nanos(options.lease);
    for send in index.sends() {
        let Call::Send {
            key, timeout_ms, ..
        } = send.call
        else {
            continue;
        };
        answered_in_time(index, send, key, *timeout_ms, options.grace, findings);
        states_outcome(send, key, findings);
        if !matches!(send.end, End::Ok(_)) {
            continue;
        }
        for loss in index.losses() {
            // A send that began earlier may have reached a majority, with only its response
            // delayed.
            let begun_without = send.invoke > loss.start;
            let late = send.done > loss.start.saturating_add(lease);
            if (begun_without || late) && send.done < loss.end {
                findings.add(Invariant::Refusal, || {
                    format!(
                        "{key} (op {}) was acknowledged {} ms after the majority was lost",
                        send.id,
                        (send.done - loss.start) / 1_000_000
                    )
                });
            }
        }
    }
}

fn answered_in_time(
    index: &Index<'_>,
    send: &Op<'_>,
    key: &str,
    timeout_ms: u64,
    grace: Duration,
    findings: &mut Findings,
) {
    let deadline = send
        .invoke
        .saturating_add(timeout_ms.saturating_mul(1_000_000))
        .saturating_add(nanos(grace));
    // An open send is not a violation if the history ends before its deadline.
    let late = match send.end {
        End::Open => deadline < index.end,
        _ => send.done > deadline,
    };
    if late {
        findings.add(Invariant::Refusal, || {
            format!(
                "{key} (op {}) did not complete within {timeout_ms} ms plus a grace period of \
                 {grace:?}",
                send.id
            )
        });
    }
}

fn states_outcome(send: &Op<'_>, key: &str, findings: &mut Findings) {
    let (reply, text) = match send.end {
        End::Fail { code, remark } => (code, remark),
        End::Info {
            code: Some(code),
            why,
        } => (code, why),
        End::Ok(_) | End::Info { code: None, .. } | End::Open => return,
    };
    let says = ["[REFUSED] ", "[UNKNOWN] "]
        .iter()
        .filter_map(|prefix| text.strip_prefix(prefix))
        .any(|rest| rest.starts_with(WORDS) || rest.starts_with("node not ready"));
    if reply == code::SYSTEM_ERROR && !says {
        findings.add(Invariant::Refusal, || {
            format!(
                "{key} (op {}) got a system error that does not state whether the message may be \
                 stored: {text:?}",
                send.id
            )
        });
    }
}

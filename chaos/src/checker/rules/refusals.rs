//! I-11: what a group without a majority answers. Nothing that was begun without one is acknowledged before it is
//! back, nothing at all once the lease has run out, every send is answered in time, and a system error says whether
//! the message was refused or is unknown.

use crate::checker::index::{End, Index, Op};
use crate::checker::report::Findings;
use crate::checker::{Invariant, Options};
use crate::history::{Call, nanos};
use crate::wire::code;

/// Allowed beyond the client's own time limit.
const GRACE_NS: u64 = 1_000_000_000;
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
        answered_in_time(index, send, key, *timeout_ms, findings);
        says_why(send, key, findings);
        if !matches!(send.end, End::Ok(_)) {
            continue;
        }
        for loss in index.losses() {
            // What was begun before may have had its majority, and only its answer be late.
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
    findings: &mut Findings,
) {
    let deadline = send
        .invoke
        .saturating_add(timeout_ms.saturating_mul(1_000_000))
        .saturating_add(GRACE_NS);
    // An open send whose deadline the history did not live to see proves nothing.
    let late = match send.end {
        End::Open => deadline < index.end,
        _ => send.done > deadline,
    };
    if late {
        findings.add(Invariant::Refusal, || {
            format!(
                "{key} (op {}) had no end within {timeout_ms} ms and the grace of 1 s",
                send.id
            )
        });
    }
}

fn says_why(send: &Op<'_>, key: &str, findings: &mut Findings) {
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
        .any(|rest| rest.starts_with(WORDS));
    if reply == code::SYSTEM_ERROR && !says {
        findings.add(Invariant::Refusal, || {
            format!(
                "{key} (op {}) got a system error that does not say what became of it: {text:?}",
                send.id
            )
        });
    }
}

//! The response codes and remarks that clients see.

use quorumlog_raft::Refusal;

use super::*;

fn encode(code: i32, outcome: Outcome) -> Reply {
    let header = Header {
        code,
        ..Header::default()
    };
    Encoder::of(&header).encode(outcome)
}

#[test]
fn refusals_have_the_documented_codes_and_remarks() {
    let table = [
        (
            Failure::NoQuorum("why".to_string()),
            1,
            "[REFUSED] in-sync replicas not enough: why",
        ),
        (
            Failure::NotLeader { leader: Some(2) },
            1,
            "[REFUSED] in-sync replicas not enough: this node is not the leader",
        ),
        (
            Refusal::NotReady.into(),
            1,
            "[REFUSED] in-sync replicas not enough: this node is not the leader",
        ),
        (
            Refusal::NoLease {
                since_ms: 400,
                lease_ms: 300,
            }
            .into(),
            1,
            "[REFUSED] in-sync replicas not enough: the leader has had no response from a \
             majority for 400 ms (lease 300 ms)",
        ),
        (
            Refusal::Stopping.into(),
            1,
            "[REFUSED] in-sync replicas not enough: this node is stopping",
        ),
        (
            Refusal::DiskFull {
                free: 1,
                reserve: 2,
            }
            .into(),
            14,
            "[REFUSED] service not available now: the broker's disk is nearly full: 1 bytes are \
             free and 2 bytes are reserved (diskReserveBytes, diskSpaceWarningLevelRatio)",
        ),
        (
            Refusal::ReplicasFull.into(),
            14,
            "[REFUSED] service not available now: no majority can store the write, because the \
             disks of other nodes are nearly full (diskReserveBytes, diskSpaceWarningLevelRatio)",
        ),
        (
            Refusal::TooLarge { bytes: 9, limit: 8 }.into(),
            13,
            "[REFUSED] the message is illegal: the write needs 9 bytes in the log, but the limit \
             is 8",
        ),
        (
            Failure::Busy("the write queue is full".to_string()),
            2,
            "[REFUSED] broker busy: the write queue is full",
        ),
        (Failure::Unknown("why".to_string()), -1006, "[UNKNOWN] why"),
    ];
    for (error, code, remark) in table {
        assert_eq!(error.is_definite(), remark.starts_with("[REFUSED]"));
        let reply = encode(request::SEND_MESSAGE, Err(error));
        assert_eq!((reply.code, reply.remark.as_deref()), (code, Some(remark)));
    }
}

#[test]
fn each_pull_status_has_rocketmqs_code_and_all_offsets() {
    for (status, code, remark) in [
        (PullStatus::Found, 0, "FOUND"),
        (PullStatus::NoMatch, 20, "NO_MATCHED_MESSAGE"),
        (PullStatus::AtEnd, 19, "OFFSET_OVERFLOW_ONE"),
        (PullStatus::EmptyQueue, 19, "NO_MESSAGE_IN_QUEUE"),
        (PullStatus::OffsetInEmptyQueue, 21, "NO_MESSAGE_IN_QUEUE"),
        (PullStatus::OffsetTooSmall, 21, "OFFSET_TOO_SMALL"),
        (PullStatus::OffsetTooLarge, 21, "OFFSET_OVERFLOW_BADLY"),
        (PullStatus::OffsetReset, 21, "OFFSET_RESET"),
    ] {
        let reply = pull(PullResponse {
            status,
            next: 5,
            min: 2,
            max: 9,
            topic_sys_flag: 1,
            suggested_broker: 3,
            records: Bytes::new(),
        });
        assert_eq!((reply.code, reply.remark.as_deref()), (code, Some(remark)));
        assert_eq!(
            (status.is_caught_up(), status.is_offset_moved()),
            (code == 19, code == 21)
        );
        let ext = reply.ext.received();
        let expected = [
            ("suggestWhichBrokerId", "3"),
            ("nextBeginOffset", "5"),
            ("minOffset", "2"),
            ("maxOffset", "9"),
            ("topicSysFlag", "1"),
            ("groupSysFlag", "0"),
        ];
        assert_eq!(Vec::from_iter(ext.iter()), expected);
    }
}

#[test]
fn the_encoding_of_a_cause_depends_on_the_request_as_in_rocketmq() {
    for (request, cause, code, forbidden_type) in [
        (request::PULL_MESSAGE, Cause::GroupForbidden, 16, Some("2")),
        (request::PULL_MESSAGE, Cause::TopicForbidden, 16, Some("3")),
        (
            request::PULL_MESSAGE,
            Cause::BroadcastForbidden,
            16,
            Some("4"),
        ),
        (request::POP_MESSAGE, Cause::GroupForbidden, 16, None),
        (request::PULL_MESSAGE, Cause::IllegalQueue, 29, None),
        (request::ACK_MESSAGE, Cause::IllegalQueue, 13, None),
    ] {
        let reply = encode(request, Err(cause.refusal("reason")));
        let ext = reply.ext.received();
        assert_eq!(
            (reply.code, ext.text("forbiddenType")),
            (code, forbidden_type)
        );
    }
}

//! Freezes our own names and codes, which no sample and no recording of RocketMQ contains.
//!
//! The writer and the reader of a name share its constant, so a new value would pass every other
//! test with a single version.

use quorumlog_client::status;
use quorumlog_config::live::OVERRIDDEN;
use quorumlog_config::security_dir;
use quorumlog_protocol::access::password::ALLOW_WEAK;
use quorumlog_protocol::access::wire::WITH_PASSWORDS;
use quorumlog_protocol::body::stats::DeletedUnread;
use quorumlog_protocol::codes::request;
use quorumlog_protocol::message::JsonRecord;

use crate::handlers::{IDENTIFY, exchange};
use crate::routing::availability;

#[test]
fn request_codes() {
    assert_eq!(request::SET_VOTER, 30001);
    assert_eq!(request::LIST_TRANSACTIONS, 30002);
    assert_eq!(request::RESOLVE_TRANSACTIONS, 30003);
    assert_eq!(request::LIST_DEAD_LETTERS, 30010);
    assert_eq!(request::RESEND_DEAD_LETTERS, 30011);
    assert_eq!(request::PURGE_DEAD_LETTERS, 30012);
    assert_eq!(request::SET_MAINTENANCE, 30020);
    assert_eq!(request::FINALIZE_UPGRADE, 30030);
    assert_eq!(request::PURGE_TOPIC, 30040);
    assert_eq!(request::DELETE_OFFSETS, 30041);
}

#[test]
fn extension_fields() {
    assert_eq!(exchange::ASYNC_LEARNER_OF, "asyncLearnerOf");
    assert_eq!(exchange::MASTER_HA_ADDRESS, "masterHaAddress");
    assert_eq!(exchange::MASTER_NODE, "masterNode");
    assert_eq!(exchange::SLAVE_NODE, "slaveNode");
    assert_eq!(IDENTIFY, "identify");
    assert_eq!(status::FIELD, "report");
    assert_eq!(OVERRIDDEN, "overridden");
    assert_eq!(DeletedUnread::FIELD, "deletedUnread");
    assert_eq!(ALLOW_WEAK, "allowWeakPassword");
    assert_eq!(WITH_PASSWORDS, "withPasswords");
}

#[test]
fn file_names() {
    assert_eq!(availability::FILE, "downtime");
    assert_eq!(security_dir::SECRET, "cluster.secret");
    assert_eq!(security_dir::CERTIFICATE, "server.pem");
    assert_eq!(security_dir::PRIVATE_KEY, "server.key");
    assert_eq!(security_dir::ADMIN, "admin.json");
}

/// Operators keep files of exported messages, and send them with a later version.
#[test]
fn the_keys_of_an_exported_message() {
    for body in [
        r#""body": "hi""#,
        r#""body_base64": "aGk=""#,
        r#""compressed_base64": "aGk=""#,
    ] {
        let line = format!(
            r#"{{"topic": "t", "queue": 1, "properties": {{}}, "flag": 2, "sys_flag": 0,
                "born_ms": 3, "reconsume_times": 4, {body}}}"#
        );
        let record = JsonRecord::parse(line.as_bytes()).expect(body);
        assert_eq!(record.bytes, b"hi");
    }
}

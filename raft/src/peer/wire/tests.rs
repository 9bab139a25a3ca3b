//! Freezes the peer frames of level 1. The samples must not change.

use std::time::Duration;

use bytes::Bytes;
use openraft::Membership;
use openraft::entry::EntryPayload;
use openraft::raft::{StreamAppendError, TransferLeaderError};
use openraft::vote::{RaftLeaderId, RaftVote as _};
use quorumlog_runtime::env::recorded::Samples;

use super::codec::{self, SnapshotPart};
use super::frame::{Kind, OutFrame};
use super::handshake::{self, Hello, Identity};
use super::peer_status::{ConfigChecksum, Contacts, PeerStatus, Report};
use crate::history::Summary;
use crate::log::Wanted;
use crate::storage::entry::{
    AppendEntriesRequest, LogEntry, Payload, RaftLogId, RaftVote, TransferLeaderRequest,
    VoteRequest, VoteResponse, raft_log_id,
};
use crate::types::{EntryId, Levels, Members, Peer, Stamp, WriteKind};

const LAST: EntryId = EntryId {
    term: 3,
    index: 300,
};
const STAMP: Stamp = Stamp {
    id: 77,
    wall_ms: 1_800_000_000_000,
};

fn vote(committed: bool) -> RaftVote {
    RaftVote::from_leader_id(RaftLeaderId::new(4, 1), committed)
}

fn id(index: u64) -> RaftLogId {
    raft_log_id(EntryId { term: 3, index })
}

fn members() -> Members {
    let witness = Peer {
        is_witness: true,
        ..Peer::at("c:3")
    };
    Members {
        voters: vec![vec![1, 2, 3]],
        nodes: [(1, Peer::at("a:1")), (2, Peer::at("b:2")), (3, witness)].into(),
    }
}

fn status() -> PeerStatus {
    PeerStatus {
        incarnation: 9,
        needs_resync: true,
        is_founder: false,
        slowness: Default::default(),
        voted: Some((4, 1)),
        last: Some(LAST),
        leads: Some(4),
        accepts: Some(WriteKind::Messages),
        disk_percent: 50,
        config: ConfigChecksum::of(&[(1, "a:1".into())].into(), &[("key", "value".into())]),
        contacts: Contacts {
            active_leader: Some(1),
            writes_to: Some(2),
            reached_voters: 5,
        },
        is_witness: true,
        stored: Some(299),
        levels: Levels::default(),
    }
}

fn append() -> Vec<u8> {
    let joint =
        Membership::<u64, Peer>::new(vec![[1, 2].into(), [1, 2, 3].into()], members().nodes);
    let normal = Payload(Bytes::from_static(b"payload").into());
    let entry = |index, stamp, content| LogEntry {
        stamp,
        id: id(index),
        content,
        position: 0,
    };
    codec::encode_single_append(&AppendEntriesRequest {
        vote: vote(true),
        prev_log_id: Some(id(7)),
        entries: vec![
            entry(8, Some(STAMP), EntryPayload::Blank),
            entry(9, None, EntryPayload::Membership(joint.unwrap())),
            entry(10, None, EntryPayload::Normal(normal)),
        ],
        leader_commit: Some(id(6)),
    })
}

fn raft_payloads() -> Vec<(Kind, Vec<u8>)> {
    let last = Some(id(7));
    let request = VoteRequest::new(vote(false), last);
    let response = VoteResponse::new(vote(false), last, true);
    let transfer = TransferLeaderRequest::new(vote(true), 2, last);
    let mut all = vec![
        (Kind::Vote, codec::encode_vote(&request)),
        (Kind::VoteAnswer, codec::encode_vote_answer(&response)),
        (Kind::Append, append()),
        (Kind::Transfer, codec::encode_transfer(&transfer)),
    ];
    for answer in [
        Ok(last),
        Err(StreamAppendError::Conflict(id(7))),
        Err(StreamAppendError::HigherVote(vote(true))),
    ] {
        all.push((Kind::AppendAnswer, codec::encode_append_answer(&answer)));
    }
    for answer in [
        Ok(()),
        Err(TransferLeaderError::VoteChanged {
            expected: vote(true),
            actual: vote(false),
        }),
        Err(TransferLeaderError::LogNotFlushed {
            expected: last,
            actual: None,
        }),
    ] {
        all.push((Kind::TransferAnswer, codec::encode_transfer_answer(&answer)));
    }
    all
}

fn other_payloads() -> Vec<(Kind, Vec<u8>)> {
    let report = Report {
        address: "a:1".into(),
        term: 4,
        last: Some(LAST),
        members: members(),
        ..Report::default()
    };
    let part = SnapshotPart {
        term: 4,
        id: LAST,
        end: 9_000,
        retained: 8_000,
        total: 700,
        offset: 600,
    };
    vec![
        (Kind::StatusAnswer, codec::encode_status(&status())),
        (Kind::ReportAnswer, codec::encode_report(&report).unwrap()),
        (Kind::Entries, codec::encode_entries(Some(300), true)),
        (Kind::Copies, codec::encode_copies(Wanted::Entries(9_000))),
        (Kind::Copies, codec::encode_copies(Wanted::Snapshot(600))),
        (Kind::Snapshot, codec::encode_snapshot(&part, b"chunk")),
        (Kind::SnapshotAnswer, codec::encode_snapshot_answer(605)),
    ]
}

async fn add_handshakes(samples: &mut Samples) {
    let identity = |node| Identity {
        group: "g".into(),
        node,
        incarnation: 9,
        lease: Duration::from_millis(300),
        history: Default::default(),
        accepts_unknown_nodes: false,
        whitelist: Vec::new(),
        address: String::new(),
    };
    let us = identity(2);
    for hello in [identity(1).hello(2), Hello::roll_call()] {
        let (mut sent, mut answer) = (Vec::<u8>::new(), Vec::<u8>::new());
        let mut closed = handshake::reader(tokio::io::empty());
        let greeted = handshake::greet(&mut closed, &mut sent, &hello).await;
        assert!(greeted.is_err());
        let mut from = handshake::reader(&sent[..]);
        let read = handshake::welcome(&mut from, &mut answer, &us, |_| true, |_| Ok(())).await;
        assert_eq!(read.unwrap(), hello);
        samples.add("Hello", &sent);
        samples.add("Welcome", &answer);
    }
    let mut answer = Vec::<u8>::new();
    crate::peer::roll_call::answer(&mut answer, &us, Some(status())).await;
    samples.add("roll call", &answer);
    let mut summary = Summary::default();
    summary.terms.record(3, 8, Some(STAMP));
    let frame = handshake::history_frame(&summary);
    samples.add("History", &frame.pieces.concat());
}

#[tokio::test(start_paused = true)]
async fn the_frames_of_level_1_are_frozen() {
    let mut samples = Samples::default();
    add_handshakes(&mut samples).await;
    for (kind, payload) in [raft_payloads(), other_payloads()].concat() {
        let frame = OutFrame::new(kind, 258, &payload, &[]).unwrap();
        samples.add(format!("{kind:?}"), &frame.pieces.concat());
    }
    samples.assert_recorded("level-1/peer-frames.txt");
}

#[test]
fn the_id_of_a_fencing_caller_is_frozen() {
    assert_eq!(handshake::FENCING_CALLER, 0);
}

#[test]
fn the_slowness_of_a_node_follows_the_frozen_fields_of_its_status() {
    let frozen = codec::encode_status(&status());
    for byte in 1..8 {
        let marked = PeerStatus {
            slowness: crate::peer::Slowness::from_byte(byte),
            ..status()
        };
        let bytes = codec::encode_status(&marked);
        assert_eq!(bytes, [&frozen[..], &[byte]].concat());
        assert_eq!(codec::decode_status(&bytes).unwrap(), marked);
    }
}

//! Freezes level 1 of the store: a log with every operation, its results, its state and its files.
//!
//! The script must not change. A later level needs its own script and recording.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use quorumlog_protocol::access::{
    Actions, Change, Entry, Kind, Pattern, Policies, PolicyType, Secret, UserFields,
};
use quorumlog_protocol::names::{SCHEDULE_TOPIC, TIMER_TOPIC, TRANSACTION_HALF_TOPIC};
use quorumlog_protocol::pop::{Mode, RequestMode};
use quorumlog_raft::StateMachine;
use quorumlog_runtime::env::recorded::Samples;

use crate::format::codec;
use crate::format::command::QueueId;
use crate::format::pop::{Expected, Pop, PopQueue, PopSelection, Receipt, Requeue};
use crate::state::Metadata;
use crate::tests::world::{Message, Node, topic};
use crate::*;

const COMMAND_TAGS: Range<u8> = 0..40;
const WALL_MS: i64 = 1_800_000_000_000;
const DEADLINE: Deadline = Deadline {
    generation: 1,
    ms: 25_000,
};

struct Script {
    node: Node,
    samples: Samples,
    command_tags: BTreeSet<u8>,
    /// The fields of [`Metadata`] that were empty in all checkpoints so far.
    unused: BTreeSet<&'static str>,
}

fn empty_fields(metadata: &Metadata) -> BTreeSet<&'static str> {
    let (empty, mut names) = (Metadata::default(), BTreeSet::new());
    macro_rules! compare {
        ($($field:ident)*) => {
            $(names.extend((metadata.$field == empty.$field).then_some(stringify!($field)));)*
        };
    }
    compare! {
        groups nodes offsets resets locks delay_progress timers halves endings pending_bytes popped
        pop_groups requeued deferred_trim request_modes clock trimmed locks_swept_ms sessions
        replacements settings users setting_changes next_incarnation first_offset tombstones
        dead_letters
    }
    names
}

fn queue(queue: i32) -> QueueId {
    let topic = "t".into();
    QueueId { topic, queue }
}

impl Script {
    fn commit(&mut self, name: &str, build: impl FnOnce(&mut EntryBuilder)) {
        let mut builder = EntryBuilder::new();
        self.node.now_ms += 1;
        builder.set_timestamp(self.node.now_ms);
        build(&mut builder);
        let entry = self.node.log.append(builder.take());
        let (index, result) = (entry.id.index, self.node.machine.apply(&entry));
        let digest = self.node.store.digest().to_be_bytes();
        self.samples.add(format!("{index} {name}"), &entry.payload);
        self.samples.add(format!("{index} result"), &result);
        self.samples.add(format!("{index} digest"), &digest);
    }

    fn run(&mut self, command: Command) {
        let bytes = codec::encode(&command);
        assert_eq!(codec::decode::<Command>(&bytes).unwrap(), command);
        self.command_tags.insert(bytes[1]);
        let name = format!("command {}", bytes[1]);
        self.commit(&name, |builder| builder.push_command(&command));
    }

    fn send(&mut self, message: &Message) {
        self.commit("send", |builder| message.push(builder));
    }

    fn deliver(&mut self, pending: PendingMessage, copy: &Message) {
        self.commit("delivery", |builder| {
            copy.with_records(|records| builder.push_delivery(pending, 90, &records[0]));
        });
    }

    fn requeue(&mut self, topic: &str, offset: i64, expected: Expected, to: &str) {
        let from = Requeue {
            group: "g".into(),
            topic: topic.into(),
            queue: 0,
            offset,
            expected,
        };
        let copy = Message::new(to, 0, "copy");
        self.commit("requeue", |builder| {
            copy.with_records(|records| builder.push_requeue(&from, &records[0]));
        });
    }

    /// Ends the segment, and restarts from its checkpoint.
    fn seal(&mut self) {
        self.node.log.begin_segment();
        self.run(Command::Noop);
        let node = &self.node;
        let empty = empty_fields(&node.store.shared.read().metadata);
        self.unused.retain(|name| empty.contains(name));
        let restarted = Node::open(node.log.clone(), Arc::new(node.files.fork()));
        let restored = restarted.machine.restored().unwrap().id.index;
        assert_eq!(restored as usize, node.log.entries() - 2);
        assert!(restarted.state_bytes() == node.state_bytes());
        assert_eq!(restarted.read_all("t", 1), node.read_all("t", 1));
    }

    fn topics_and_groups(&mut self) {
        self.run(Command::ResumeClock {
            wall_offset_ms: WALL_MS,
        });
        self.run(Command::StepClock {
            wall_offset_ms: WALL_MS + 5,
        });
        self.run(Command::PutTopic(TopicConfig {
            write_queues: 4,
            sys_flag: 2,
            order: true,
            attributes: "+key=value".into(),
            ..topic("t", 3)
        }));
        let system = [
            SCHEDULE_TOPIC,
            TIMER_TOPIC,
            TRANSACTION_HALF_TOPIC,
            "%DLQ%g",
        ];
        self.run(Command::PutTopics(system.map(|name| topic(name, 1)).into()));
        self.run(Command::EnsureTopic(topic("old", 1)));
        self.run(Command::BeginQueues {
            topic: "old".into(),
            firsts: vec![(0, 700)],
        });
        self.send(&Message::new("old", 0, "trimmed").key("trimmed"));
        self.seal();
        self.run(self.node.store.trim_up_to(u64::MAX).unwrap().unwrap());
        self.run(Command::DeleteTopic { name: "old".into() });
        self.run(Command::PutGroup(SubscriptionGroupConfig {
            retry_policy: Some("{}".into()),
            attributes: [("+key".into(), "value".into())].into(),
            ..SubscriptionGroupConfig::new("g")
        }));
        for name in ["h", "gone"] {
            self.run(Command::EnsureGroup(SubscriptionGroupConfig::new(name)));
        }
        self.run(Command::DeleteGroup {
            name: "gone".into(),
            with_offsets: true,
        });
    }

    fn settings(&mut self) {
        for hours in ["48", "72"] {
            self.run(Command::AnnounceNode(NodeInfo {
                node: 1,
                broker_id: 2,
                address: "a:1".into(),
                front_address: "a:2".into(),
                namesrv_address: "a:3".into(),
                grpc_address: "a:4".into(),
                slave_read: true,
                settings: vec![("fileReservedTime".into(), hours.into())],
                settings_source: SettingsSource {
                    file: "broker.conf".into(),
                    note: hours.into(),
                },
            }));
        }
        self.run(Command::SetConfig {
            changes: [("deleteWhen".into(), "05".into())].into(),
            caller: "b:1".into(),
        });
        self.run(Command::SetKeyValue {
            namespace: "space".into(),
            key: "key".into(),
            value: Some("value".into()),
        });
        for (node, change) in [
            (1, PlacementChange::BeginMaintenance(vec![1, 2, 3])),
            (2, PlacementChange::Transfer),
            (3, PlacementChange::EndMaintenance),
            (3, PlacementChange::Settled),
        ] {
            self.run(Command::Place(node, change));
        }
    }

    fn users(&mut self) {
        let fields = |password: &str| UserFields {
            password: Some(Secret::new(password)),
            is_super: Some(false),
            is_enabled: Some(true),
        };
        let sources = vec!["10.1.0.0/16".parse().unwrap(), "fd00::/8".parse().unwrap()];
        let entry = Entry {
            actions: Actions::PUB,
            sources,
            allows: true,
        };
        let resources = [
            (PolicyType::Default, Pattern::Any),
            (PolicyType::Custom, Pattern::Prefix(Kind::Topic, "t".into())),
            (PolicyType::Custom, Pattern::Exact(Kind::Group, "g".into())),
        ];
        let policies = Policies(resources.map(|key| (key, entry.clone())).into());
        for (name, change) in [
            ("root", Change::Initialize(Some(Secret::new("first")))),
            ("app", Change::Create(fields("second"))),
            ("app", Change::Update(fields("third"))),
            ("app", Change::Revoke(None)),
            ("app", Change::Allow(policies)),
            ("root", Change::Delete),
        ] {
            self.run(Command::ChangeUser {
                name: name.into(),
                change,
                by_super: true,
            });
        }
        for name in [
            "Pub", "Sub", "Create", "Update", "Delete", "Get", "List", "All",
        ] {
            let actions: Actions = name.parse().unwrap();
            self.samples.add(name, &codec::encode(&actions));
        }
    }

    fn sends(&mut self) {
        let plain = Message::new("t", 0, "body")
            .key("id")
            .tag("tag")
            .keys("one two")
            .batch(6);
        self.send(&plain);
        self.send(&plain);
        // The key of a Go client includes its address.
        self.send(&Message::new("t", 1, "go").key("0A00000912340000000056789ABC0001"));
        for deduplicate in [
            Deduplication::Off,
            Deduplication::ByKey(*b"0123456789abcdef"),
        ] {
            self.send(&Message {
                deduplicate,
                ..Message::new("t", 1, "body")
            });
        }
        self.run(Command::OpenSession {
            node: 1,
            id: 7,
            replaces: None,
        });
        let copy = |number, after| Numbered {
            id: WriteId {
                session: 7,
                number,
                lowest: 1,
                deadline: DEADLINE,
            },
            after,
        };
        for (name, id) in [
            ("t", copy(1, Some(0))),
            ("t", copy(1, Some(0))),
            (SCHEDULE_TOPIC, copy(2, Some(1))),
            ("missing", copy(3, None)),
        ] {
            self.send(
                &Message::new(name, 0, "numbered")
                    .property("REAL_QID", 2)
                    .numbered(id),
            );
        }
        self.commit("prefixes", |builder| {
            builder.prefix(Some(&copy(4, None)), &[]).push_empty();
            builder.prefix(Some(&copy(5, None)), &[Command::Noop]);
            builder.push_command(&Command::PutTopic(topic("", 1)));
        });
    }

    fn pending(&mut self) {
        let new = |name| Message::new(name, 0, "pending").real_topic("t");
        let timer = new(TIMER_TOPIC).property("TIMER_OUT_MS", WALL_MS + 90_000);
        let half = new(TRANSACTION_HALF_TOPIC)
            .property("PGROUP", "producers")
            .property("__TRANSACTION_OWNER", "app");
        for _ in 0..4 {
            self.send(&timer);
            self.send(&half);
        }
        self.send(&timer.clone().property("TIMER_DEL_UNIQKEY", "id"));
        self.send(&timer.property("DELAY_START_MS", 20_000));
        self.send(&new(SCHEDULE_TOPIC).property("DELAY_START_MS", 20_000));
        let copy = Message::new("t", 2, "delivered");
        self.deliver(
            PendingMessage::Delayed {
                level: 1,
                offset: 0,
            },
            &copy,
        );
        self.deliver(PendingMessage::Timer(0), &copy);
        self.deliver(PendingMessage::Half(0), &copy);
        self.deliver(PendingMessage::Half(3), &half);
        self.run(Command::Recall {
            offset: 1,
            bytes: 91,
        });
        self.run(Command::RollBack { id: 1, bytes: 92 });
        self.run(Command::CheckHalves {
            node: 1,
            halves: vec![(2, 0), (3, 0)],
        });
        self.run(Command::Undecided(2));
    }

    fn pulls(&mut self) {
        let (group, client) = (|| "h".to_owned(), || "client".to_owned());
        self.run(Command::CommitOffset {
            group: group(),
            topic: "t".into(),
            queue: 0,
            offset: 3,
        });
        self.run(Command::CommitPulled {
            group: group(),
            queue: queue(1),
            offset: 2,
            since: 1 << 20,
        });
        self.run(Command::ResetOffsets {
            group: group(),
            topic: "t".into(),
            offsets: vec![(0, 1), (1, 0)],
            by_pull: true,
        });
        self.run(Command::FollowReset {
            group: group(),
            queue: queue(0),
            offset: 1,
            arrived: false,
        });
        self.run(Command::Lock {
            group: group(),
            client: client(),
            queues: vec![queue(0), queue(1)],
        });
        self.run(Command::Unlock {
            group: group(),
            client: client(),
            queues: vec![queue(0)],
        });
        self.run(Command::UnlockAll {
            group: group(),
            client: client(),
            except: ["t".into()].into(),
        });
    }

    fn pops(&mut self) {
        self.run(Command::SetRequestMode {
            group: "g".into(),
            topic: "t".into(),
            mode: RequestMode {
                mode: Mode::Pop,
                share: 2,
            },
        });
        self.run(Command::EnsureOffsets {
            group: "g".into(),
            topic: "t".into(),
            offsets: vec![(0, 0), (1, 0)],
        });
        let mut pop = Pop {
            group: "g".into(),
            topic: "t".into(),
            queues: 0..2,
            pop_ms: WALL_MS,
            now_ms: self.node.now_ms,
            invisible_ms: 5_000,
            orderly: None,
            attempt: None,
            holder: Some(11),
        };
        let select = |id, offsets: Range<i64>| PopSelection {
            queue: PopQueue::Topic(id),
            offsets: offsets.clone().collect(),
            scanned: Some(offsets),
        };
        self.run(Command::Pop(pop.clone(), vec![select(0, 0..5)]));
        (pop.orderly, pop.attempt, pop.holder) = (Some(16), Some(12), Some(13));
        let id = ForwardedId {
            request: 14,
            repeats: 0,
            deadline: DEADLINE,
        };
        self.run(Command::ForwardedPop(id, pop, vec![select(1, 0..2)]));
    }

    fn receipts(&mut self) {
        let (pop_ms, until_ms) = (WALL_MS, 30_000);
        let receipt = |offset| Receipt {
            group: "g".into(),
            topic: "t".into(),
            queue: 0,
            offsets: vec![offset],
            pop_ms,
        };
        self.run(Command::Acknowledge(vec![receipt(1)]));
        self.run(Command::ChangeInvisibleTime {
            receipt: receipt(2),
            until_ms,
            suspend: false,
        });
        self.run(Command::Renew {
            receipts: vec![receipt(3)],
            until_ms,
        });
        self.run(Command::Release {
            group: "g".into(),
            holder: 13,
            until_ms: 21_000,
            suspend: true,
        });
        self.requeue(
            "t",
            2,
            Expected::InFlight { pop_ms, until_ms },
            "%RETRY%g+t",
        );
        self.send(&Message::new("%DLQ%g", 0, "dead").batch(3));
        self.requeue("%DLQ%g", 0, Expected::DeadLetter, "%RETRY%g+t");
        self.run(Command::PurgeDeadLetters {
            group: "g".into(),
            offsets: vec![1],
        });
    }

    /// Runs the operations that replace parts of the earlier state.
    fn endings(&mut self) {
        self.run(Command::SwitchToPull {
            group: "g".into(),
            topic: "t".into(),
        });
        self.requeue("%RETRY%g+t", 0, Expected::Waiting, "%RETRY%g");
        // The messages in flight defer this trim.
        let position = self.node.store.shared.read().segment;
        self.run(Command::Trim {
            position,
            mins: vec![((0, 0), 7)],
        });
        self.seal();
        self.run(Command::BeginEpoch {
            wall_ms: WALL_MS + 60_000,
            record: "recovered".into(),
        });
        self.send(&Message::new("t", 1, "after the gap"));
    }
}

#[test]
fn level_1_has_the_recorded_entries_results_digests_and_files() {
    let mut script = Script {
        node: Node::new(1 << 20),
        samples: Samples::default(),
        command_tags: BTreeSet::new(),
        unused: empty_fields(&Metadata::default()),
    };
    script.node.now_ms = 20_000;
    script.topics_and_groups();
    script.settings();
    script.users();
    script.sends();
    script.pending();
    script.pulls();
    script.pops();
    script.receipts();
    script.seal();
    script.endings();
    script.seal();
    assert_eq!(script.command_tags, BTreeSet::from_iter(COMMAND_TAGS));
    assert!(script.unused.is_empty(), "{:?}", script.unused);
    let (node, mut samples) = (script.node, script.samples);
    for path in node.paths("") {
        samples.add(path.display(), &node.file_bytes(&path));
    }
    samples.add("checkpoint with keys", &node.state_bytes());
    samples.assert_recorded("level-1/store.txt");
}

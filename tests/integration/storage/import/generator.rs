//! Writes a plain RocketMQ store, for the sizes and the times that the recorded stores lack.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufWriter, Write};
use std::net::{Ipv4Addr, SocketAddrV4};

use bytes::{BufMut, BytesMut};
use quorumlog_drills::simulator::wall_ms;
use quorumlog_protocol::message::{NewRecord, fill_in, push_property};
use serde_json::{Map, json};

use super::fixture::Site;

const HOST: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 10911);
const FILLER: u32 = 0xCBD4_3194;
/// The number of queues of every topic.
pub const QUEUES: i32 = 8;

/// A writer of the store `n0` of a site.
pub struct Generator<'a> {
    site: &'a Site,
    file_bytes: u64,
    file: Option<BufWriter<File>>,
    position: u64,
    slots: BTreeMap<(String, i32), Vec<u8>>,
    /// The store time and the born time of the next messages.
    pub store_ms: i64,
    pub born_ms: i64,
}

impl Generator<'_> {
    pub fn new(site: &Site, file_bytes: u64) -> Generator<'_> {
        std::fs::create_dir_all(site.path("n0/commitlog")).expect("a directory");
        Generator {
            site,
            file_bytes,
            file: None,
            position: 0,
            slots: BTreeMap::new(),
            store_ms: wall_ms(),
            born_ms: wall_ms(),
        }
    }

    /// Appends a message. `properties` has the form `NAME=VALUE NAME=VALUE`, and `tag` is the third
    /// field of the slot.
    pub fn append(&mut self, (topic, queue): (&str, i32), body: &[u8], properties: &str, tag: i64) {
        let mut encoded = Vec::new();
        for (name, value) in properties
            .split(' ')
            .filter_map(|pair| pair.split_once('='))
        {
            push_property(&mut encoded, name, value);
        }
        let mut record = BytesMut::new();
        let fields = NewRecord {
            topic,
            queue_id: queue,
            flag: 0,
            sys_flag: 0,
            born_ms: self.born_ms,
            born_host: HOST,
            store_ms: self.store_ms,
            store_host: HOST,
            reconsume_times: 0,
            prepared_transaction_offset: 0,
            body,
            properties: &encoded,
        };
        fields.encode(&mut record);
        self.make_room(record.len() as u64);
        let slots = self.slots.entry((topic.to_string(), queue)).or_default();
        fill_in(
            &mut record,
            slots.len() as i64 / 20,
            self.position as i64,
            HOST,
        );
        slots.put_u64(self.position);
        slots.put_u32(record.len() as u32);
        slots.put_i64(tag);
        self.write(&record);
        self.position += record.len() as u64;
    }

    /// Appends messages of 1 KiB with keys and tags to `topic`, and returns their number.
    pub fn fill(&mut self, topic: &str, mib: u64) -> u64 {
        for number in 0..mib << 10 {
            let properties = format!("UNIQ_KEY={number:032X} KEYS=key-{number} TAGS=t CLUSTER=Old");
            let queue = number as i32 % QUEUES;
            self.append((topic, queue), &[number as u8; 850], &properties, 0);
        }
        mib << 10
    }

    /// Deletes the consume queues of a topic, so that its offsets restart.
    pub fn delete(&mut self, topic: &str) {
        self.slots.retain(|(name, _), _| name != topic);
    }

    fn write(&mut self, bytes: &[u8]) {
        let file = self.file.as_mut().expect("a file");
        file.write_all(bytes).expect("disk space");
    }

    fn make_room(&mut self, bytes: u64) {
        let left = self.file_bytes - self.position % self.file_bytes;
        if self.file.is_some() {
            if bytes + 8 <= left {
                return;
            }
            self.write(&[(left as u32).to_be_bytes(), FILLER.to_be_bytes()].concat());
            self.position += left;
        }
        let name = format!("n0/commitlog/{:020}", self.position);
        let file = File::create(self.site.path(&name)).expect("a file");
        file.set_len(self.file_bytes).expect("a sparse file");
        self.file = Some(BufWriter::with_capacity(1 << 20, file));
    }

    /// Writes the consume queues and the table of topics.
    pub fn finish(self) {
        let mut topics = Map::new();
        for ((topic, queue), slots) in &self.slots {
            self.site
                .write(&format!("n0/consumequeue/{topic}/{queue}/{:020}", 0), slots);
            let settings = json!({"topicName": topic, "perm": 6, "readQueueNums": QUEUES,
                "writeQueueNums": QUEUES});
            topics.insert(topic.clone(), settings);
        }
        let table = json!({"topicConfigTable": topics});
        self.site.write("n0/config/topics.json", table.to_string());
    }
}

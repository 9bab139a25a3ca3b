//! Pre-encoded send requests. Each copy is patched with a request id (`opaque`) and unique keys.

use std::ops::Range;
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::BytesMut;
use quorumlog_protocol::access::signature::{self, ACCESS_KEY, SIGNATURE};
use quorumlog_protocol::access::{Credentials, Secret};
use quorumlog_protocol::codes::request;
use quorumlog_protocol::frame::encode_request;
use quorumlog_protocol::header::SentExt;
use quorumlog_protocol::message::{property, push_property};
use quorumlog_runtime::crc::crc32c;

/// The smallest request id. All ids have ten digits, so patching never changes a frame's length.
pub(super) const OPAQUE_BASE: i32 = 1_000_000_000;
/// The number of distinct request ids, starting at [`OPAQUE_BASE`].
pub(super) const OPAQUE_RANGE: i32 = 1_000_000_000;
/// The placeholder for a unique key of 32 hexadecimal digits.
const KEY_PLACEHOLDER: &str = "~key~~key~~key~~key~~key~~key~~k";
/// The placeholder for a timer delay of nine decimal digits.
const DELAY_PLACEHOLDER: &str = "~~delay~~";
/// The placeholder for a signature of 28 characters.
const SIGNATURE_PLACEHOLDER: &str = "~~~~~~~~~signature~~~~~~~~~~";
/// The range of timer delays, in milliseconds: one hour to three days.
const DELAY_MS: Range<u32> = 3_600_000..259_200_000;

/// The parameters of a send request.
#[derive(Clone, Debug)]
pub(super) struct Shape<'a> {
    pub topic: &'a str,
    pub queue: u32,
    /// The number of queues that the topic gets if the broker creates it automatically.
    pub queues: u32,
    pub size: usize,
    /// The number of messages per request. More than one uses `SEND_BATCH_MESSAGE`.
    pub batch: usize,
    pub timers: bool,
}

/// An encoded request, and the byte offsets that are patched in every copy.
pub(super) struct Template {
    frame: Vec<u8>,
    opaque_at: usize,
    keys_at: Vec<usize>,
    delay_at: Option<usize>,
    signing: Option<Signing>,
}

/// The data with which each copy of a request is signed.
struct Signing {
    password: Secret,
    /// The signed values of the header, with their placeholders.
    text: Vec<u8>,
    /// For each placeholder in `text`, its place there and its offset in the frame.
    patches: Vec<(Range<usize>, usize)>,
    signature_at: usize,
    body_at: usize,
}

impl Signing {
    fn new(password: &Secret, ext: &SentExt, frame: &[u8], body_bytes: usize) -> Signing {
        let received = ext.received();
        let text = Vec::from_iter(
            signature::signed_values(&received, SIGNATURE)
                .flatten()
                .copied(),
        );
        let find = |within: &[u8], what: &str| memchr::memmem::find(within, what.as_bytes());
        let patch = |placeholder: &str| {
            let at = find(&text, placeholder)?;
            Some((at..at + placeholder.len(), find(frame, placeholder)?))
        };
        Signing {
            password: password.clone(),
            patches: [KEY_PLACEHOLDER, DELAY_PLACEHOLDER]
                .into_iter()
                .filter_map(patch)
                .collect(),
            signature_at: find(frame, SIGNATURE_PLACEHOLDER).expect("the header has the field"),
            body_at: frame.len() - body_bytes,
            text,
        }
    }

    fn sign(&self, copy: &mut [u8]) {
        let mut text = self.text.clone();
        for (place, at) in &self.patches {
            text[place.clone()].copy_from_slice(&copy[*at..][..place.len()]);
        }
        let signature = signature::of_text(&self.password, [&text[..], &copy[self.body_at..]]);
        copy[self.signature_at..][..signature.len()].copy_from_slice(signature.as_bytes());
    }
}

impl Template {
    pub fn new(shape: &Shape<'_>, born_ms: i64, credentials: Option<&Credentials>) -> Template {
        let batch = shape.batch > 1;
        let mut properties = Vec::new();
        push_property(&mut properties, property::UNIQ_KEY, KEY_PLACEHOLDER);
        push_property(&mut properties, property::WAIT, "true");
        if shape.timers {
            push_property(&mut properties, property::TIMER_DELAY_MS, DELAY_PLACEHOLDER);
        }
        let content = vec![b'q'; shape.size];
        let body = if batch {
            batch_body(shape.batch, &content, &properties)
        } else {
            content
        };
        let mut ext = SentExt::new();
        for (name, value) in [
            ("a", "BenchProducer".to_string()),
            ("b", shape.topic.to_string()),
            ("c", "TBW102".to_string()),
            ("d", shape.queues.to_string()),
            ("e", shape.queue.to_string()),
            ("f", "0".to_string()),
            ("g", born_ms.to_string()),
            ("h", "0".to_string()),
            ("i", String::from_utf8_lossy(&properties).into_owned()),
            ("j", "0".to_string()),
            ("k", "false".to_string()),
            ("l", "0".to_string()),
            ("m", batch.to_string()),
        ] {
            ext.push(name, value);
        }
        if let Some(credentials) = credentials {
            ext.push(ACCESS_KEY, &credentials.username);
            ext.push(SIGNATURE, SIGNATURE_PLACEHOLDER);
        }
        let code = if batch {
            request::SEND_BATCH_MESSAGE
        } else {
            request::SEND_MESSAGE_V2
        };
        let mut frame = BytesMut::new();
        encode_request(code, OPAQUE_BASE, 0, &ext, &body, &mut frame);
        let frame = frame.to_vec();
        let mark = format!("\"opaque\":{OPAQUE_BASE}");
        let opaque_at = memchr::memmem::find(&frame, mark.as_bytes())
            .expect("the encoder writes the opaque it was given")
            + mark.len()
            - 10;
        let keys_at = memchr::memmem::find_iter(&frame, KEY_PLACEHOLDER.as_bytes()).collect();
        Template {
            signing: credentials.map(|user| Signing::new(&user.password, &ext, &frame, body.len())),
            delay_at: memchr::memmem::find(&frame, DELAY_PLACEHOLDER.as_bytes()),
            frame,
            opaque_at,
            keys_at,
        }
    }

    /// Returns the size of the encoded request, in bytes.
    pub fn len(&self) -> usize {
        self.frame.len()
    }

    /// Appends a copy of the request to `out`, with new unique keys and the ten-digit id `opaque`.
    pub fn append(&self, opaque: i32, keys: &mut Keys, out: &mut Vec<u8>) {
        let start = out.len();
        out.extend_from_slice(&self.frame);
        let copy = &mut out[start..];
        let mut digits = core::fmt::NumBuffer::new();
        copy[self.opaque_at..self.opaque_at + 10]
            .copy_from_slice(opaque.format_into(&mut digits).as_bytes());
        if let Some(at) = self.delay_at {
            let delay = DELAY_MS.start + crc32c(&keys.next.to_le_bytes()) % DELAY_MS.len() as u32;
            copy[at..at + DELAY_PLACEHOLDER.len()]
                .copy_from_slice(format!("{delay:09}").as_bytes());
        }
        // The header of a batch repeats the first message's key, so each message takes one counter.
        let (header_at, messages_at) = (self.keys_at[0], &self.keys_at[1..]);
        keys.write(&mut copy[header_at..][..32]);
        keys.next -= u64::from(!messages_at.is_empty());
        for &at in messages_at {
            keys.write(&mut copy[at..][..32]);
        }
        if let Some(signing) = &self.signing {
            signing.sign(copy);
        }
    }
}

/// Encodes a batch of `count` equal messages, like RocketMQ's `MessageDecoder.encodeMessages`.
fn batch_body(count: usize, content: &[u8], properties: &[u8]) -> Vec<u8> {
    let total = 4 * 5 + content.len() + 2 + properties.len();
    let mut body = Vec::with_capacity(count * total);
    for _ in 0..count {
        // The magic, CRC and flag fields are zero. The broker fills in the magic and the CRC.
        body.extend_from_slice(&(total as u32).to_be_bytes());
        body.extend_from_slice(&[0; 12]);
        body.extend_from_slice(&(content.len() as u32).to_be_bytes());
        body.extend_from_slice(content);
        body.extend_from_slice(&(properties.len() as u16).to_be_bytes());
        body.extend_from_slice(properties);
    }
    body
}

/// Returns a new prefix for message keys. It keeps the broker from deduplicating the messages of
/// different runs.
pub(super) fn run_id() -> u64 {
    let wall = SystemTime::now().duration_since(UNIX_EPOCH);
    wall.unwrap_or_default().as_nanos() as u64 ^ (u64::from(std::process::id()) << 48)
}

/// A generator of unique keys: 16 hexadecimal digits for the run, then 16 for a counter.
pub(super) struct Keys {
    run: [u8; 16],
    next: u64,
}

impl Keys {
    /// Creates a generator. Generators with different `run` or `lane` values yield different keys.
    pub fn new(run: u64, lane: u16) -> Keys {
        let mut text = [0; 16];
        hex(run, &mut text);
        Keys {
            run: text,
            next: u64::from(lane) << 48,
        }
    }

    /// Sets the counter of the next key.
    pub fn seek(&mut self, counter: u32) {
        self.next = u64::from(counter);
    }

    /// Returns the counter that [`Keys::seek`] set for `key`, or `None` if another run sent it.
    pub fn counter_of(&self, key: &str) -> Option<u32> {
        let (run, counter) = key.split_at_checked(16)?;
        let counter = u32::from_str_radix(counter, 16).ok();
        counter.filter(|_| run.as_bytes() == self.run)
    }

    /// Returns the key with this counter.
    pub fn text(&self, counter: u32) -> String {
        format!("{}{counter:016X}", String::from_utf8_lossy(&self.run))
    }

    fn write(&mut self, place: &mut [u8]) {
        place[..16].copy_from_slice(&self.run);
        hex(self.next, &mut place[16..32]);
        self.next += 1;
    }
}

fn hex(number: u64, place: &mut [u8]) {
    const DIGITS: &[u8; 16] = b"0123456789ABCDEF";
    for (byte, pair) in number
        .to_be_bytes()
        .into_iter()
        .zip(place.as_chunks_mut::<2>().0)
    {
        pair[0] = DIGITS[usize::from(byte >> 4)];
        pair[1] = DIGITS[usize::from(byte & 15)];
    }
}

#[cfg(test)]
mod tests {
    use quorumlog_api::{ClientRequest, SendRequest};
    use quorumlog_broker::server::remoting::decode;
    use quorumlog_protocol::frame::Frame;
    use quorumlog_protocol::message::{Properties, split_batch};

    use super::*;
    use bytes::Bytes;

    fn send_in(frame: &Frame) -> SendRequest {
        match decode(frame.clone()) {
            Ok(ClientRequest::Send(send)) => send,
            other => panic!("not a send: {other:?}"),
        }
    }

    fn shape(batch: usize) -> Shape<'static> {
        Shape {
            timers: false,
            topic: "T",
            queue: 3,
            queues: 4,
            size: 100,
            batch,
        }
    }

    fn copies(batch: usize, count: i32) -> Vec<Frame> {
        let template = Template::new(&shape(batch), 1_700_000_000_000, None);
        let mut keys = Keys::new(0xabc, 7);
        (0..count)
            .map(|n| {
                let mut out = Vec::new();
                template.append(OPAQUE_BASE + n, &mut keys, &mut out);
                assert_eq!(out.len(), template.len());
                Frame::decode_whole(Bytes::from(out)).unwrap()
            })
            .collect()
    }

    #[test]
    fn a_copy_is_a_send_request_with_its_own_opaque_and_key() {
        for (n, frame) in copies(1, 3).iter().enumerate() {
            assert_eq!(frame.header.code, request::SEND_MESSAGE_V2);
            assert_eq!(frame.header.opaque, OPAQUE_BASE + n as i32);
            assert_eq!(frame.body.len(), 100);
            let send = send_in(frame);
            assert_eq!((&*send.topic, send.queue_id, send.batch), ("T", 3, false));
            assert_eq!(send.born_ms, 1_700_000_000_000);
            assert_eq!(
                Properties(send.properties.as_bytes()).value("UNIQ_KEY"),
                Some(format!("0000000000000ABC{:016X}", (7u64 << 48) + n as u64).as_str())
            );
        }
    }

    #[test]
    fn a_key_yields_its_counter_only_in_its_own_run() {
        let (mut keys, mut key) = (Keys::new(0xabc, 0), [0; 32]);
        keys.seek(1234);
        keys.write(&mut key);
        let key = std::str::from_utf8(&key).unwrap();
        assert_eq!(keys.counter_of(key), Some(1234));
        assert_eq!(keys.text(1234), key);
        assert_eq!(Keys::new(0xabd, 0).counter_of(key), None);
        assert_eq!(keys.counter_of("short"), None);
    }

    #[test]
    fn a_batch_has_a_key_for_every_message() {
        let frames = copies(3, 2);
        let mut seen = std::collections::BTreeSet::new();
        for frame in &frames {
            assert_eq!(frame.header.code, request::SEND_BATCH_MESSAGE);
            assert!(send_in(frame).batch);
            let items = split_batch(&frame.body).unwrap();
            assert_eq!(items.len(), 3);
            for item in items {
                assert_eq!(item.body.len(), 100);
                let key = Properties(item.properties).value("UNIQ_KEY").unwrap();
                assert!(key.ends_with(&seen.len().to_string()), "{key}");
                assert!(seen.insert(key.to_string()), "{key} is duplicated");
            }
        }
        assert_eq!(seen.len(), 6);
    }
}

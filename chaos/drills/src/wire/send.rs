//! Send requests for single messages, in both header formats, and for batches. `outcome` classifies
//! the responses.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};

use super::connection::{Connection, WireError};
use super::frame::Frame;
use super::record::properties_text;
use super::{SendOutcome, classify, code};
use crate::simulator::wall_ms;

/// The request type used for a send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendForm {
    /// Request code 10, with full header field names.
    V1,
    /// Request code 310, with one-letter header field names.
    V2,
    /// Request code 320, whose body is a batch of messages.
    Batch,
}

/// One message to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// Topic name.
    pub topic: String,
    /// Queue id. A negative id lets the broker choose.
    pub queue: i32,
    /// The `UNIQ_KEY` property. It is the same for all attempts to send one message.
    pub key: String,
    /// Message body.
    pub body: Bytes,
    /// Further properties, such as `TAGS`, `KEYS` or `DELAY`.
    pub properties: Vec<(String, String)>,
}

impl Message {
    /// Creates a message without further properties.
    pub fn new(topic: &str, queue: i32, key: &str, body: impl Into<Bytes>) -> Message {
        Message {
            topic: topic.to_owned(),
            queue,
            key: key.to_owned(),
            body: body.into(),
            properties: Vec::new(),
        }
    }

    /// Adds a property.
    pub fn with_property(mut self, name: &str, value: &str) -> Message {
        self.properties.push((name.to_owned(), value.to_owned()));
        self
    }

    /// Sets the message's tag.
    pub fn with_tag(self, tag: &str) -> Message {
        self.with_property("TAGS", tag)
    }

    fn properties_text(&self) -> String {
        let unique = (!self.key.is_empty()).then_some(("UNIQ_KEY", self.key.as_str()));
        let more = self
            .properties
            .iter()
            .map(|(name, value)| (name.as_str(), value.as_str()));
        properties_text(unique.into_iter().chain(more))
    }
}

/// Parameters of a send that are independent of the message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SendOptions {
    /// The type of send request to use.
    pub form: SendForm,
    /// Producer group.
    pub group: String,
    /// The `reconsumeTimes` header field.
    pub reconsume_times: i32,
    /// The optional `maxReconsumeTimes` header field.
    pub max_reconsume_times: Option<i32>,
    /// The optional broker name (header field `n` or `bname`).
    pub broker_name: Option<String>,
    /// Overrides the connection's request timeout.
    pub timeout: Option<Duration>,
    /// Overrides the born timestamp, which defaults to the current time in milliseconds.
    pub born_ms: Option<i64>,
}

impl Default for SendOptions {
    fn default() -> Self {
        SendOptions {
            form: SendForm::V2,
            group: "chaos_producers".to_owned(),
            reconsume_times: 0,
            max_reconsume_times: None,
            broker_name: None,
            timeout: None,
            born_ms: None,
        }
    }
}

impl SendOptions {
    /// Builds the request frame. For a batch, the body of `message` comes from [`batch_body`].
    pub fn request(&self, message: &Message) -> Frame {
        let names = match self.form {
            SendForm::V1 => LONG,
            SendForm::V2 | SendForm::Batch => LETTERS,
        };
        let request_code = match self.form {
            SendForm::V1 => code::SEND,
            SendForm::V2 => code::SEND_V2,
            SendForm::Batch => code::SEND_BATCH,
        };
        let values: [(usize, String); 12] = [
            (0, self.group.clone()),
            (1, message.topic.clone()),
            (2, "TBW102".to_owned()),
            (3, "4".to_owned()),
            (4, message.queue.to_string()),
            (5, "0".to_owned()),
            (6, self.born_ms.unwrap_or_else(wall_ms).to_string()),
            (7, "0".to_owned()),
            (8, message.properties_text()),
            (9, self.reconsume_times.to_string()),
            (10, "false".to_owned()),
            (12, (self.form == SendForm::Batch).to_string()),
        ];
        let mut frame = Frame::request(request_code).with_body(message.body.clone());
        for (at, value) in values {
            frame = frame.with(names[at], value);
        }
        if let Some(times) = self.max_reconsume_times {
            frame = frame.with(names[11], times);
        }
        if let Some(name) = &self.broker_name {
            frame = frame.with(names[13], name);
        }
        frame
    }
}

const LETTERS: [&str; 14] = [
    "a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l", "m", "n",
];
const LONG: [&str; 14] = [
    "producerGroup",
    "topic",
    "defaultTopic",
    "defaultTopicQueueNums",
    "queueId",
    "sysFlag",
    "bornTimestamp",
    "flag",
    "properties",
    "reconsumeTimes",
    "unitMode",
    "maxReconsumeTimes",
    "batch",
    "bname",
];

/// Encodes a batch body: one short record per message, with its own key and properties.
pub fn batch_body(messages: &[Message]) -> Bytes {
    let mut out = BytesMut::new();
    for message in messages {
        let properties = message.properties_text();
        out.put_u32((22 + message.body.len() + properties.len()) as u32);
        out.put_slice(&[0; 12]);
        out.put_u32(message.body.len() as u32);
        out.put_slice(&message.body);
        out.put_u16(properties.len() as u16);
        out.put_slice(properties.as_bytes());
    }
    out.freeze()
}

impl Connection {
    /// Sends one message and classifies the result.
    pub async fn send(&self, message: &Message, options: &SendOptions) -> SendOutcome {
        classify(self.send_reply(message, options).await)
    }

    /// Sends one message and returns the raw response, whatever its code.
    ///
    /// # Errors
    ///
    /// Fails if the connection closes or the request times out.
    pub async fn send_reply(
        &self,
        message: &Message,
        options: &SendOptions,
    ) -> Result<Frame, WireError> {
        let timeout = options.timeout.unwrap_or(self.timeout());
        self.request_within(options.request(message), timeout).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_batch_of_one_matches_the_test_vector_from_rocketmq() {
        let message = Message::new("T", 0, "", &b"hi"[..])
            .with_property("WAIT", "true")
            .with_tag("A");
        let hex: String = batch_body(&[message])
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect();
        assert_eq!(
            hex,
            "00000029000000000000000000000000000000026869\
             0011574149540174727565025441475301\
             4102"
        );
    }

    #[test]
    fn both_header_formats_carry_the_same_values() {
        let message = Message::new("T", 3, "K", &b"x"[..]);
        let letters = SendOptions::default().request(&message);
        let long = SendOptions {
            form: SendForm::V1,
            ..SendOptions::default()
        }
        .request(&message);
        assert_eq!((letters.code, long.code), (310, 10));
        assert_eq!(letters.ext["e"], "3");
        assert_eq!(long.ext["queueId"], "3");
        assert_eq!(letters.ext["i"], "UNIQ_KEY\u{1}K\u{2}");
        assert_eq!(letters.ext["i"], long.ext["properties"]);
    }
}

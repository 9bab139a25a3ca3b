//! A well-formed request for every request code.
//!
//! All requests share one header with every known field, because a server ignores the fields that
//! it does not need. A new request code therefore gets a plausible request without a change here.

use quorumlog_drills::wire::{Frame, Message, SendForm, SendOptions, batch_body, code};
use serde_json::{Value, json};

/// The fields that do not depend on the subject, as `name=value`.
const CONSTANT_FIELDS: &str = "queueId=0 queueOffset=0 commitOffset=1 maxMsgNums=4 \
     sysFlag=4 subscription=* subVersion=1 \
     expressionType=TAG suspendTimeoutMillis=0 timestamp=0 maxNum=8 beginTimestamp=0 \
     endTimestamp=9000000000000 readQueueNums=2 writeQueueNums=2 perm=6 \
     topicFilterType=SINGLE_TAG delayLevel=1 commitOrRollback=8 tranStateTableOffset=0 index=0 \
     count=2 invisibleTime=60000 pollTime=0 initMode=0 order=false isForce=true cleanOffset=true \
     namespace=n value=v statsName=TOPIC_PUT_NUMS outcome=abandon firstId=0 endId=99 node=n0 \
     votes=true brokerId=0 brokerAddr=127.0.0.1:1 clusterName=DefaultCluster \
     cluster=DefaultCluster brokerControllerIdsToClean=; slaveHaAddress=127.0.0.1:1";

/// The things that a request names.
#[derive(Clone, Debug, Default)]
pub struct Subject {
    /// The broker name.
    pub broker: String,
    /// The topic.
    pub topic: String,
    /// The consumer group or the producer group.
    pub group: String,
    /// The client id.
    pub client: String,
    /// The user.
    pub user: String,
    /// The key of a message.
    pub key: String,
    /// The log position of a message.
    pub position: i64,
    /// The recall handle of a timer message.
    pub handle: String,
    /// Further message properties of a send.
    pub properties: Vec<(String, String)>,
}

impl Subject {
    /// Builds a request with `code` that names this subject.
    pub fn request(&self, code: i32) -> Frame {
        if let 10 | 310 | 320 | 324 | 325 = code {
            return self.send(code);
        }
        let mut frame = Frame::request(code).with_body(self.body(code));
        for (name, value) in CONSTANT_FIELDS
            .split(' ')
            .filter_map(|field| field.split_once('='))
        {
            frame = frame.with(name, value);
        }
        // POP requests use the field `offset` for a queue offset.
        let offset = if code >= code::POP { 0 } else { self.position };
        let (topic, group) = (&self.topic, &self.group);
        for (names, value) in [
            ("topic statsKey", topic.clone()),
            ("group groupName consumerGroup producerGroup", group.clone()),
            ("clientId clientID", self.client.clone()),
            ("brokerName", self.broker.clone()),
            ("username", self.user.clone()),
            ("subject", format!("User:{}", self.user)),
            ("key", self.key.clone()),
            ("offset commitLogOffset", offset.to_string()),
            ("msgId", format!("7F00000100002A9F{:016X}", self.position)),
            ("recallHandle", self.handle.clone()),
            ("extraInfo", format!("0 1 60000 0 0 {} 0 0", self.broker)),
        ] {
            frame = (names.split(' ')).fold(frame, |frame, name| frame.with(name, &value));
        }
        frame
    }

    fn send(&self, code: i32) -> Frame {
        let mut message = Message::new(&self.topic, 0, &self.key, "text");
        message.properties.extend(self.properties.iter().cloned());
        let form = match code {
            10 | 324 => SendForm::V1,
            320 => SendForm::Batch,
            _ => SendForm::V2,
        };
        if code == 320 {
            message.body = batch_body(&[message.clone(), message.clone()]);
        } else if code > 320 {
            message = message.with_property("REPLY_TO_CLIENT", &self.client);
        }
        let options = SendOptions {
            form,
            group: self.group.clone(),
            ..SendOptions::default()
        };
        Frame {
            code,
            ..options.request(&message)
        }
    }

    fn body(&self, code: i32) -> String {
        let Subject {
            topic,
            group,
            client,
            broker,
            ..
        } = self;
        let subscription = json!({"topic": topic, "subString": "*", "subVersion": 1});
        let body: Value = match code {
            18 => json!({"topicConfigList": [
                {"topicName": topic, "readQueueNums": 3, "writeQueueNums": 3, "perm": 6}]}),
            25 => return "transactionCheckMax=20".into(),
            34 => json!({
                "clientID": client,
                "producerDataSet": [{"groupName": group}],
                "consumerDataSet": [{"groupName": group, "messageModel": "CLUSTERING",
                    "consumeType": "CONSUME_PASSIVELY",
                    "consumeFromWhere": "CONSUME_FROM_FIRST_OFFSET",
                    "subscriptionDataSet": [subscription]}],
            }),
            41 | 42 => json!({"clientId": client, "consumerGroup": group,
                "mqSet": [{"brokerName": broker, "queueId": 0, "topic": topic}]}),
            46 => json!({"clientId": client, "group": group, "subscriptionData": subscription}),
            200 => json!({"groupName": group, "retryMaxTimes": 3}),
            400 | 401 => json!({"topic": topic, "consumerGroup": group, "clientId": client,
                "messageModel": "CLUSTERING", "strategyName": "AVG", "mode": "POP"}),
            1006 => json!([broker]),
            3001 | 3002 => json!({"password": "a-new-password"}),
            3006 | 3007 => json!({"policies": [
                {"entries": [{"resource": "*", "actions": ["All"], "decision": "Allow"}]}]}),
            5002 | 5003 => json!({"topicList": [topic], "groupNameList": [group]}),
            200_151 => {
                json!({"acks": [{"c": group, "t": topic, "q": 0, "pt": 1, "so": 0, "b": "AQ=="}]})
            }
            _ => return String::new(),
        };
        body.to_string()
    }
}

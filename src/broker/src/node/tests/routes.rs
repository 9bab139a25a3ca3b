//! Properties that must hold for every entry of the endpoint table, including future entries.

use quorumlog_protocol::message::{Record, parse_offset_message_id};

use super::*;

/// Returns the fields and body of a valid request with `code`. The tests fail for an endpoint that
/// has no entry here.
pub(super) fn valid(code: i32) -> Option<(Vec<(&'static str, &'static str)>, String)> {
    let queue = [("topic", "t"), ("queueId", "0")];
    let group = ("consumerGroup", "g");
    let body = |text: &str| text.to_string();
    let (fields, body) = match code {
        10 | 310 | 320 | 324 | 325 => {
            let fields = [
                ("producerGroup", "pg"),
                ("topic", "t"),
                ("defaultTopic", "TBW102"),
                ("defaultTopicQueueNums", "4"),
                ("queueId", "0"),
                ("sysFlag", "0"),
                ("bornTimestamp", "1700000000000"),
                ("flag", "0"),
                ("properties", "REPLY_TO_CLIENT\u{1}c1"),
                ("reconsumeTimes", "0"),
            ];
            let batch = "\0\0\0\u{18}\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\u{2}hi\0\0";
            let text = if code == 320 { batch } else { "text" };
            (fields.to_vec(), body(text))
        }
        11 | 361 => (pull("0", "0", "5"), body("")),
        12 => {
            let fields = [("topic", "t"), ("key", "A"), ("indexType", "T")];
            let rest = [
                ("maxNum", "64"),
                ("beginTimestamp", "0"),
                ("endTimestamp", "9223372036854775807"),
            ];
            ([&fields[..], &rest].concat(), body(""))
        }
        14 => ([&queue[..], &[group]].concat(), body("")),
        15 => (
            [&queue[..], &[group, ("commitOffset", "1")]].concat(),
            body(""),
        ),
        17 => {
            let counts = [
                ("readQueueNums", "2"),
                ("writeQueueNums", "2"),
                ("perm", "6"),
            ];
            ([&[("topic", "t")], &counts[..]].concat(), body(""))
        }
        351 => (vec![("topic", "t")], body("")),
        29 => ([&queue[..], &[("timestamp", "0")]].concat(), body("")),
        30..=32 => (queue.to_vec(), body("")),
        33 => (vec![("offset", "0")], body("")),
        34 => {
            let text = "{\"clientID\":\"c1\",\"producerDataSet\":[{\"groupName\":\"pg\"}],\"\
                        consumerDataSet\":[{\"groupName\":\"g\",\"messageModel\":1,\"consumeType\"\
                        :1,\"consumeFromWhere\":0,\"subscriptionDataSet\":[{\"topic\":\"t\",\"\
                        subString\":\"*\",\"subVersion\":\"5\"}]}]}";
            (Vec::new(), body(text))
        }
        35 => (vec![("clientID", "c2"), group], body("")),
        36 => {
            let fields = [("group", "g"), ("offset", "0"), ("delayLevel", "0")];
            (fields.to_vec(), body(""))
        }
        37 => {
            let offsets = [("tranStateTableOffset", "0"), ("commitLogOffset", "0")];
            (
                [
                    &[("producerGroup", "pg"), ("commitOrRollback", "8")],
                    &offsets[..],
                ]
                .concat(),
                body(""),
            )
        }
        329 => (Vec::new(), body("")),
        370 => (vec![("topic", "t"), ("recallHandle", "")], body("")),
        400 | 401 => {
            let text = r#"{"topic":"t","consumerGroup":"g","clientId":"c1","messageModel":"CLUSTERING","strategyName":"AVG"}"#;
            (Vec::new(), body(text))
        }
        200_050 | 200_052 | 200_054 => {
            let fields = [
                ("consumerGroup", "pops"),
                ("maxMsgNums", "2"),
                ("invisibleTime", "60000"),
                ("initMode", "0"),
                ("exp", "*"),
                ("attemptId", "a"),
            ];
            ([&queue[..], &fields].concat(), body(""))
        }
        200_051 | 200_053 => {
            let offset = if code == 200_051 { "0" } else { "1" };
            let fields = [
                ("consumerGroup", "pops"),
                ("offset", offset),
                ("extraInfo", "0 0 0 0 0 b 0 0"),
                ("invisibleTime", "1"),
            ];
            ([&queue[..], &fields].concat(), body(""))
        }
        200_151 => (
            Vec::new(),
            body(r#"{"acks":[{"c":"pops","t":"t","q":0,"pt":0,"so":0,"b":"AQ=="}]}"#),
        ),
        38 => (vec![group], body("")),
        41 | 42 => {
            let text = "{\"clientId\":\"c1\",\"consumerGroup\":\"g\",\"mqSet\":[{\"brokerName\":\"\
                        b\",\"queueId\":0,\"topic\":\"t\"}]}";
            (Vec::new(), body(text))
        }
        46 => (Vec::new(), body("{\"clientId\":\"c1\",\"group\":\"g\"}")),
        222 | 223 => {
            let fields = [
                ("topic", "%RETRY%g"),
                ("group", "g"),
                ("timestamp", "0"),
                ("queueId", "0"),
                ("offset", "-1"),
            ];
            (fields.to_vec(), body(""))
        }
        307 | 309 => (vec![group, ("clientId", "c1"), ("msgId", "")], body("")),
        105 => (vec![("topic", "t")], body("")),
        103 => {
            let fields = [
                ("clusterName", "c"),
                ("brokerName", "other"),
                ("brokerId", "0"),
                ("brokerAddr", "h:1"),
            ];
            (
                fields.to_vec(),
                body(r#"{"topicConfigSerializeWrapper":{"topicConfigTable":{}}}"#),
            )
        }
        21 | 28 | 104 | 106 | 206 | 216 | 322 | 904 | 907 | 1005 | 1007 => (Vec::new(), body("")),
        906 => {
            let fields = [("brokerName", "b"), ("slaveHaAddress", "h:1")];
            (fields.to_vec(), body(""))
        }
        200 => (Vec::new(), body("{\"groupName\":\"g\"}")),
        201 => (vec![("groupSeq", "0"), ("maxGroupNum", "5")], body("")),
        343 | 352 => (vec![("group", "g")], body("")),
        30001 => (vec![("node", "n0"), ("votes", "true")], body("")),
        30020 => (vec![("node", "n0"), ("begins", "false")], body("")),
        30030 => (vec![("level", "1")], body("")),
        // The request 18 creates this topic.
        30040 | 30041 => (vec![("topic", "l"), ("group", "g")], body("")),
        323 => (vec![("topic", "t"), ("msgId", "")], body("")),
        30002 | 30003 => {
            let fields = [
                ("producerGroup", "pg"),
                ("outcome", "abandon"),
                ("firstId", "0"),
                ("endId", "99"),
            ];
            (fields.to_vec(), body(""))
        }
        1002 => (vec![("brokerId", "0")], body("")),
        1011 => (vec![("brokerControllerIdsToClean", ";")], body("")),
        1006 => (Vec::new(), body("[\"broker-a\"]")),
        215 => (vec![("topic", "nobodys")], body("")),
        _ => return valid_of_tools(code),
    };
    Some((fields, body))
}

fn valid_of_tools(code: i32) -> Option<(Vec<(&'static str, &'static str)>, String)> {
    let fields = match code {
        18 | 25 | 26 | 304 | 305 | 306 | 316 | 319 | 328 | 402 | 5002 | 5003 => Vec::new(),
        100 | 101 | 219 => vec![("namespace", "n"), ("key", "k"), ("value", "v")],
        102 => vec![("namespace", "n"), ("key", "other")],
        202 | 300 => vec![("topic", "t")],
        203 | 208 => vec![("consumerGroup", "g"), ("topic", "t")],
        204 => vec![("producerGroup", "pg")],
        205 | 327 => vec![("brokerName", "b")],
        207 => vec![("groupName", "nobodys"), ("cleanOffset", "true")],
        224 => vec![("cluster", "DefaultCluster")],
        303 => vec![("topic", "t"), ("group", "g")],
        315 => vec![("statsName", "GROUP_GET_NUMS"), ("statsKey", "t@g")],
        317 => vec![("isOrder", "false")],
        321 => vec![
            ("topic", "t"),
            ("queueId", "0"),
            ("index", "0"),
            ("count", "2"),
        ],
        30010..=30012 => vec![("group", "pops"), ("offsets", "0"), ("firstOffset", "0")],
        3001..=3005 => vec![("username", "bob")],
        3006..=3010 => vec![("subject", "User:ann")],
        _ => return None,
    };
    let body = match code {
        3001 | 3002 => r#"{"username":"bob","password":"password-of-bob"}"#,
        3006 | 3007 => {
            r#"{"policies":[{"entries":[{"resource":"*","actions":["All"],"decision":"Allow"}]}]}"#
        }
        18 => {
            r#"{"topicConfigList":[{"topicName":"l","readQueueNums":1,"writeQueueNums":1,"perm":6}]}"#
        }
        25 => "transactionCheckMax=20",
        5002 | 5003 => r#"{"topicList":["nobodys"],"groupNameList":["nobodys"]}"#,
        _ => "",
    };
    Some((fields, body.to_string()))
}

/// Starts a node with topic `t`, one message and consumer group `g`, and connects a client.
pub(super) async fn prepared() -> (Server, Client) {
    let (server, mut client) = Server::with_consumer().await;
    client.send("t", "A").await;
    let user = [("username", "ann")];
    let password = r#"{"password":"password-of-ann"}"#;
    client.call(code::AUTH_CREATE_USER, &user, password).await;
    (server, client)
}

/// Returns a header field that refers to an existing message, if requests with `code` need one.
pub(super) async fn message_reference(
    code: i32,
    client: &mut Client,
) -> Option<(&'static str, String)> {
    let mut send = async |properties, field| {
        let (mut fields, body) = valid(code::SEND_MESSAGE).unwrap();
        fields.retain(|(field, _)| *field != "properties");
        fields.push(("properties", properties));
        let reply = client.call(code::SEND_MESSAGE, &fields, &body).await;
        reply.header.ext.text(field).unwrap().to_string()
    };
    Some(match code {
        code::END_TRANSACTION => {
            let (_, position) =
                parse_offset_message_id(&send("TRAN_MSG\u{1}true", "msgId").await).unwrap();
            ("commitLogOffset", position.to_string())
        }
        code::RESUME_CHECK_HALF_MESSAGE => {
            send("TRAN_MSG\u{1}true\u{2}TAGS\u{1}A", "msgId").await;
            let (fields, _) = valid(code::RESOLVE_TRANSACTIONS).unwrap();
            client.call(code::RESOLVE_TRANSACTIONS, &fields, "").await;
            let (mut fields, _) = valid(code::QUERY_MESSAGE).unwrap();
            fields[0] = ("topic", "TRANS_CHECK_MAX_TIME_TOPIC");
            let found = client.call(code::QUERY_MESSAGE, &fields, "").await;
            let position = Record::stored(&found.body).physical_offset();
            ("msgId", format!("{position:032X}"))
        }
        code::RECALL_MESSAGE => (
            "recallHandle",
            send("TIMER_DELAY_SEC\u{1}600", "recallHandle").await,
        ),
        code::ACK_MESSAGE | code::CHANGE_MESSAGE_INVISIBLETIME => {
            // The pop repeats its attempt, so it returns the same messages.
            let (fields, _) = valid(code::POP_MESSAGE).unwrap();
            let reply = client.call(code::POP_MESSAGE, &fields, "").await;
            let pop_ms = reply.header.ext.text("popTime").unwrap();
            ("extraInfo", format!("0 {pop_ms} 0 0 0 b 0 0"))
        }
        code::CONSUMER_SEND_MSG_BACK | code::VIEW_MESSAGE_BY_ID => {
            ("offset", client.pull_one().await.to_string())
        }
        _ => return None,
    })
}

/// Returns each request code that the broker port serves, with its name and endpoint.
fn all() -> Vec<(i32, &'static str, &'static Endpoint<Node>)> {
    let endpoints = crate::handlers::endpoints();
    let served =
        |&(code, name)| Some((code, name, endpoints.find(Listener::Broker, kind_of(code))?));
    let mut rows: Vec<_> = code::ALL.iter().filter_map(served).collect();
    rows.sort_by_key(|(code, ..)| *code);
    // Only the gRPC port sends these requests.
    let of_grpc = [
        RequestKind::Layout,
        RequestKind::Renew,
        RequestKind::Release,
        RequestKind::DeadLetter,
    ];
    for endpoint in endpoints
        .all()
        .filter(|row| !matches!(row.audience, Audience::Node) && !of_grpc.contains(&row.kind))
    {
        let has_code = rows
            .iter()
            .any(|(code, ..)| kind_of(*code) == endpoint.kind);
        assert!(has_code, "{:?} has no request code", endpoint.kind);
    }
    rows
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn every_write_is_retried_when_leadership_changes_between_admission_and_append() {
    let (server, mut client) = prepared().await;
    let finalized = client.call(code::FINALIZE_UPGRADE, &[("level", "2")], "");
    let header = finalized.await.header;
    assert_eq!(header.code, 0, "{:?}", header.remark);
    let mut writes = 0;
    for (code, name, route) in all() {
        let (mut fields, body) =
            valid(code).unwrap_or_else(|| panic!("no valid request for {code} {name}"));
        let reference = message_reference(code, &mut client).await;
        if let Some((name, value)) = &reference {
            fields.retain(|(field, _)| field != name);
            fields.push((name, value));
        }
        let id;
        if code == code::CONSUME_MESSAGE_DIRECTLY {
            id = format!("{:032X}", client.pull_one().await);
            fields.push(("msgId", &id));
        }
        let proposer = server.router.proposer();
        let is_write = route.is_write();
        if is_write {
            proposer.lose_leadership_once();
            writes += 1;
        }
        let reply = client.call(code, &fields, &body).await;
        // A single broker has no voters to change.
        let expected = if code == code::SET_VOTER { 29 } else { 0 };
        assert_eq!(
            reply.header.code, expected,
            "{code} {name}: {:?}",
            reply.header.remark
        );
        assert!(
            !is_write || proposer.has_lost_leadership(),
            "{code} {name} wrote nothing"
        );
    }
    assert!(writes >= 9, "only {writes} writes");
    server.node.routing.group.shutdown().await;
}

#[tokio::test(start_paused = true, crate = "seeded_tokio")]
async fn every_malformed_request_gets_a_response_and_every_error_a_remark() {
    let (server, mut client) = prepared().await;
    let texts = [
        "",
        "x",
        "-1",
        "0",
        "2147483647",
        "-9223372036854775808",
        "\u{0}\u{1}\u{2}",
    ];
    let long = "x".repeat(70_000);
    for (code, name, _) in all() {
        let (fields, body) = valid(code).expect("a valid request for every endpoint");
        let mut requests = vec![
            (Vec::new(), String::new()),
            (fields.clone(), "{".to_string()),
        ];
        for text in texts.iter().copied().chain([long.as_str()]) {
            let garbled = fields.iter().map(|(field, _)| (*field, text)).collect();
            requests.push((garbled, text.to_string()));
            for at in 0..fields.len() {
                let mut one = fields.clone();
                one[at].1 = text;
                requests.push((one, body.clone()));
            }
        }
        for (fields, body) in requests {
            let asked = client.ask(code, &fields, &body).await;
            let reply = client.answer(asked).await;
            let is_error = reply.header.code != 0 && reply.header.code != 19;
            let remark = reply
                .header
                .remark
                .map(|remark| remark.as_str().to_string());
            let has_remark = remark.is_some_and(|remark| !remark.is_empty());
            assert!(
                !is_error || has_remark,
                "{code} {name}: {} without a reason",
                reply.header.code
            );
        }
    }
    server.node.routing.group.shutdown().await;
}

#[test]
fn every_endpoint_is_documented() {
    let text = include_str!("../../../../../docs/reference/protocol.md");
    let rows = text.lines().filter_map(|line| {
        let mut cells = line.strip_prefix("| ")?.split(" | ");
        Some((cells.next()?, cells.next()?))
    });
    let listed = |cell: &str, wanted: &str| cell.split(", ").any(|listed| listed == wanted);
    let rows: Vec<_> = rows.collect();
    for (code, name, _) in all() {
        let code = code.to_string();
        let documented = rows
            .iter()
            .any(|(codes, names)| listed(codes, &code) && listed(names, name));
        assert!(
            documented,
            "docs/reference/protocol.md has no row for {code} {name}"
        );
    }
}

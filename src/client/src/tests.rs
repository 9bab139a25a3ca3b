use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use quorumlog_protocol::codes::response;
use quorumlog_protocol::frame::{Frame, Reply};
use quorumlog_runtime::env::Net;
use quorumlog_runtime::env::memory::MemoryNet;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::*;

/// An address on which nothing listens.
const DEAD: &str = "dead:1";
const LIVE: &str = "live:1";

fn connector(net: &MemoryNet) -> Connector {
    Connector::new(Arc::new(net.clone()), Duration::from_secs(5))
}

/// Serves one connection at [`LIVE`], and returns a connector for its network. After each request,
/// the server writes the replies that `respond` returns.
async fn server(respond: impl Fn(&Frame) -> Vec<Reply> + Send + 'static) -> Connector {
    let net = MemoryNet::default();
    let listener = net.listen(LIVE).await.unwrap();
    tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await.unwrap();
        let (mut input, mut output) = (BytesMut::new(), BytesMut::new());
        while stream.read_buf(&mut input).await.is_ok_and(|read| read > 0) {
            while let Some(frame) = Frame::decode(&mut input).unwrap() {
                for reply in respond(&frame) {
                    reply.encode(&mut output);
                }
            }
            stream.write_all_buf(&mut output).await.unwrap();
        }
    });
    connector(&net)
}

async fn server_replying(reply: Reply) -> Connector {
    server(move |request| vec![reply.clone().answering(request.header.opaque)]).await
}

#[tokio::test(start_paused = true)]
async fn a_late_response_is_not_returned_for_the_next_request() {
    let connector = server(|request| match request.header.opaque {
        1 => Vec::new(),
        opaque => vec![Reply::new(1).answering(1), Reply::new(0).answering(opaque)],
    });
    let connection = connector.await.connect(LIVE).await.unwrap();
    let short = Duration::from_millis(20);
    let connection = connection.with_timeout(short);
    let first = connection.call(&RawRequest::new(1)).await;
    assert_eq!(first.unwrap_err(), ClientError::Timeout(short));
    let connection = connection.with_timeout(Duration::from_secs(5));
    connection.call(&RawRequest::new(2)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn runtime_info_waits_for_the_first_statistics_of_rocketmq() {
    let no_sample = "java.util.NoSuchElementException, java.base/java.util.LinkedList.getLast";
    let table = [
        (no_sample, 6, true),
        (no_sample, 99, false),
        ("other", 1, false),
    ];
    for (remark, failures, succeeds) in table {
        let connector = server(move |request| {
            let reply = match request.header.opaque <= failures {
                true => Reply::new(1).with_remark(remark),
                false => Reply::new(0).with_body(bytes::Bytes::from(r#"{"table":{}}"#)),
            };
            vec![reply.answering(request.header.opaque)]
        });
        let connection = connector.await.connect(LIVE).await.unwrap();
        assert_eq!(connection.runtime_info().await.is_ok(), succeeds);
    }
}

#[tokio::test(start_paused = true)]
async fn an_idle_connection_detects_that_the_server_closed_it() {
    let net = MemoryNet::default();
    let listener = net.listen(LIVE).await.unwrap();
    let mut connection = connector(&net).connect(LIVE).await.unwrap();
    drop(listener.accept().await);
    assert!(matches!(connection.closed().await, ClientError::Closed(_)));
}

#[tokio::test(start_paused = true)]
async fn first_response_skips_unreachable_servers_but_not_error_codes() {
    let first = async |connector: &Connector, list: &str| {
        let call = async |server: &Connection| server.call(&RawRequest::new(1)).await;
        let servers = split_addresses(list);
        connector.first_response(servers, call).await
    };
    let live = server_replying(Reply::new(response::SUCCESS)).await;
    first(&live, &format!("{DEAD} ; no-port,{LIVE};"))
        .await
        .unwrap();
    let rejecting = server_replying(Reply::new(response::TOPIC_NOT_EXIST)).await;
    let error = first(&rejecting, &format!("{LIVE};{DEAD}"))
        .await
        .unwrap_err();
    assert_eq!(error.code(), Some(response::TOPIC_NOT_EXIST));
    for list in [DEAD, ";"] {
        let error = first(&live, list).await.unwrap_err();
        assert!(matches!(error, ClientError::Connect { .. }), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_send_is_reported_as_not_stored_only_if_the_response_proves_it() {
    let message = NewMessage {
        group: "g",
        topic: "t",

        ..NewMessage::default()
    };
    for (code, remark, not_stored) in [
        (0, "success without a queue offset", false),
        (1, "[REFUSED] no lease", true),
        (1, "internal error", false),
        (2, "[OVERLOAD]system busy", true),
        (2, "busy", false),
        (10, "", false),
        (14, "disk full", true),
        (14, "[UNKNOWN] disk full", false),
    ] {
        let connector = server_replying(Reply::new(code).with_remark(remark)).await;
        let connection = connector.connect(LIVE).await.unwrap();
        let error = connection.send(&message).await.unwrap_err();
        let found = matches!(error, SendError::NotStored(_));
        assert_eq!(found, not_stored, "{code} {remark}");
    }
}

#[test]
fn unquoted_integer_keys_are_decoded_and_strings_are_unchanged() {
    let body = br#"{0:"a:1","1":"{2:\"3:\\",40:"b"}"#;
    let map: BTreeMap<u8, String> = route::decode(body).unwrap();
    let expected = [(0, "a:1"), (1, r#"{2:"3:\"#), (40, "b")];
    assert_eq!(map, expected.map(|(id, text)| (id, text.into())).into());
}

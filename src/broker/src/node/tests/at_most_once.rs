//! Every endpoint that changes something takes effect at most once, although a follower loses the
//! leader's response, its request arrives late, or the leader changes.
//!
//! Each case is a request, and the writes that conflict with it. A single node executes both in
//! that order, which gives the expected state and response. The tests fail for an endpoint without
//! a case.

use std::cell::Cell;
use std::fmt::Write;

use futures_util::{StreamExt, stream};
use quorumlog_api::{
    AckRequest, Caller, ClientRequest, DeadLetterRequest, Failure, MessageReceipt, PopRequest,
    PopSource, QueueAck, ReleaseRequest, RenewRequest,
};
use quorumlog_protocol::codes::response;
use quorumlog_protocol::recall::RecallHandle;
use quorumlog_runtime::env::Net;
use quorumlog_store::{Store, TransactionScope};
use tokio::time::sleep;

use super::group::{Group, Mode};
use super::refusals::with_topic;
use super::routes::{message_reference, valid};
use super::*;
use crate::routing::endpoint::Handler;

pub(super) const UNKNOWN: &str = "unknown";

#[derive(Clone, Debug)]
pub(super) enum Call {
    /// A remoting request: its code, fields and body.
    Remoting(i32, Vec<(&'static str, String)>, String),
    /// A request as the gRPC port passes it to the router.
    Grpc(Box<ClientRequest>),
    /// A send through the gRPC port.
    GrpcSend,
    /// A recall through the gRPC port, with its handle.
    GrpcRecall(String),
}

struct Case {
    request: Call,
    conflict: Vec<Call>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    LostResponse,
    LateRequest,
    /// The response is lost, and the follower sends the request again to the next leader.
    LeaderChange,
    /// The leader replicates the write of its own client, and is replaced before it can commit it.
    DeposedLeader,
}

const FAULTS: [Fault; 4] = [
    Fault::LostResponse,
    Fault::LateRequest,
    Fault::LeaderChange,
    Fault::DeposedLeader,
];

/// Returns the valid request with `code`, with some fields replaced. An empty value removes a
/// field.
pub(super) fn with(code: i32, changes: &[(&'static str, &str)]) -> Call {
    let (mut fields, body) = valid(code).expect("a valid request for every endpoint");
    fields.retain(|(name, _)| changes.iter().all(|(changed, _)| changed != name));
    let changes = changes.iter().filter(|(_, value)| !value.is_empty());
    let fields = fields.iter().chain(changes);
    let fields = fields.map(|(name, value)| (*name, value.to_string()));
    Call::Remoting(code, fields.collect(), body)
}

pub(super) fn plain(code: i32) -> Call {
    with(code, &[])
}

fn grpc(request: ClientRequest) -> Call {
    Call::Grpc(Box::new(request))
}

/// Returns a pop of one message, which the client `c1` then holds.
fn held_pop(topic: &str) -> ClientRequest {
    ClientRequest::Pop(PopRequest {
        source: PopSource {
            group: "pops".into(),
            topic: topic.into(),
            ..PopSource::default()
        },
        max_messages: 1,
        invisible_ms: 150_000,
        expression: String::new(),
        expression_type: String::new(),
        start_at_first: true,
        follows_group_order: false,
        holder: Some("c1".into()),
    })
}

impl Call {
    fn body(mut self, text: &str) -> Call {
        if let Call::Remoting(.., body) = &mut self {
            *body = text.to_string();
        }
        self
    }

    /// Sends the request, and describes the part of its response that does not depend on the time.
    pub async fn at(&self, server: &Server) -> String {
        match self {
            Call::Remoting(code, fields, body) => {
                let fields: Vec<_> = fields.iter().map(|(name, text)| (*name, &**text)).collect();
                describe(*code, &server.client().call(*code, &fields, body).await)
            }
            Call::GrpcSend => server.grpc_send().await,
            Call::GrpcRecall(handle) => server.grpc_recall(handle).await,
            Call::Grpc(request) => match server.call_as_grpc((**request).clone()).await {
                Ok(ClientResponse::Pop(pop)) => format!("{} messages", records(&pop.records).len()),
                Err(Failure::Unknown(_)) => UNKNOWN.into(),
                outcome => format!("{outcome:?}"),
            },
        }
    }
}

fn describe(code: i32, response: &Frame) -> String {
    let (header, body) = (&response.header, &response.body);
    if header.code == response::RPC_TIME_OUT {
        return UNKNOWN.into();
    }
    let [queue, offset, popped] =
        ["queueId", "queueOffset", "startOffsetInfo"].map(|name| header.ext.text(name));
    let lengths = ["msgId", "recallHandle"].map(|name| header.ext.text(name).map(str::len));
    let invisible = header
        .ext
        .i64("invisibleTime")
        .unwrap()
        .map(|ms| ms / 100_000);
    let body = String::from_utf8_lossy(if code == code::POP_MESSAGE { &[] } else { body });
    let (code, remark) = (header.code, &header.remark);
    format!("{code} {remark:?} {queue:?} {offset:?} {popped:?} {lengths:?} {invisible:?} {body}")
}

/// Describes the replicated state, without its times and log positions.
fn state_of(store: &Store) -> String {
    let mut state = String::new();
    let mut add = |value: &dyn std::fmt::Debug| writeln!(state, "{value:?}").unwrap();
    for topic in [
        "t",
        "u",
        "x",
        "l",
        "%RETRY%g",
        "%RETRY%pops+t",
        "%DLQ%pops",
        "SCHEDULE_TOPIC_XXXX",
    ] {
        let queues = store.topic(topic).filter(|_| topic.len() == 1);
        let ends = (0..4).filter_map(|queue| store.queue_bounds(topic, queue));
        add(&(topic, queues, ends.map(|(_, end)| end).sum::<i64>()));
    }
    for topic in ["t", "u"] {
        let offsets = ["g", "pops"].map(|group| store.consumer_offset(group, topic, 0));
        let in_flight = [0, 1].map(|offset| store.in_flight("pops", topic, 0, offset));
        let left = |until_ms| (until_ms - store.clock().log_time_ms + 20_000) / 100_000;
        add(&(
            offsets,
            in_flight.map(|popped| Some(left(popped?.until_ms))),
        ));
    }
    add(&["g", "h"].map(|group| store.group(group)));
    add(&(store.locked_by("g", "c1"), store.request_modes()));
    let transactions = store.open_transactions(TransactionScope::All);
    add(&(store.pending_timers(), transactions));
    add(&store.dead_letters("pops", 0, 9));
    store.settings(|settings| add(settings));
    for user in store.users().borrow().iter() {
        add(&(&user.name, user.password.expose(), &user.policies));
    }
    state
}

/// Creates the state that all cases share. Returns the pop time of the first message of topic `t`.
async fn prepare(server: &Server) -> i64 {
    let mut client = server.client();
    client.heartbeat("c1", "t", "*").await;
    for topic in ["t", "u"] {
        client.topic(topic).await;
        client.send(topic, "A").await;
        client.send(topic, "A").await;
    }
    let ann = with(code::AUTH_CREATE_USER, &[("username", "ann")]);
    ann.body(r#"{"password":"1-is-the-value"}"#)
        .at(server)
        .await;
    match server.call_as_grpc(held_pop("t")).await {
        Ok(ClientResponse::Pop(pop)) => pop.pop_ms,
        other => panic!("{other:?}"),
    }
}

/// Returns a case of the endpoint for `kind`, after it has created the state that the case needs.
async fn case(kind: RequestKind, variant: usize, server: &Server) -> Case {
    let pop_ms = prepare(server).await;
    let (request, setup, conflict) = match kind {
        RequestKind::Admin(code) => admin_case(code),
        _ => client_case(kind, variant, pop_ms),
    };
    if (kind, variant) == (RequestKind::Pop, 1) {
        request.at(server).await;
    }
    for call in setup {
        call.at(server).await;
    }
    let (mut case, mut client) = (Case { request, conflict }, server.client());
    client.heartbeat("c1", "t", "*").await;
    if let Call::Remoting(code, fields, _) = &mut case.request
        && *code < code::POP_MESSAGE
        && let Some((name, value)) = message_reference(*code, &mut client).await
    {
        fields.retain(|(field, _)| *field != name);
        fields.push((name, value.clone()));
        if (kind, variant) == (RequestKind::Recall, 1) {
            case.request = Call::GrpcRecall(value);
        }
    }
    case
}

/// The number of cases of a send: a single message, a batch, a timer message and a gRPC call.
const SEND_VARIANTS: usize = 4;
/// The number of cases of a recall: a remoting request and a gRPC call.
const RECALL_VARIANTS: usize = 2;
/// The number of cases of a pop: the first pop of a queue, and a later pop.
const POP_VARIANTS: usize = 2;

/// Returns the request, the setup and the conflict of a request of a producer or a consumer.
fn client_case(kind: RequestKind, variant: usize, pop_ms: i64) -> (Call, Vec<Call>, Vec<Call>) {
    let receipt = format!("0 {pop_ms} 0 0 0 b 0 0");
    let popped = |code, ms| {
        with(
            code,
            &[
                ("extraInfo", &receipt),
                ("offset", "0"),
                ("invisibleTime", ms),
            ],
        )
    };
    let (group, topic) = ("pops".to_string(), "t".to_string());
    let release = grpc(ClientRequest::Release(ReleaseRequest {
        group: group.clone(),
        client_id: "c1".into(),
    }));
    let delete_topic = vec![with(215, &[("topic", "t")])];
    let lock = || vec![plain(code::LOCK_BATCH_MQ)];
    let (request, conflict) = match kind {
        RequestKind::Send => {
            let timer = with(
                code::SEND_MESSAGE,
                &[("properties", "TIMER_DELAY_SEC\u{1}600")],
            );
            let sends: [_; SEND_VARIANTS] = [plain(10), plain(320), timer, Call::GrpcSend];
            let close = with(code::UPDATE_AND_CREATE_TOPIC, &[("writeQueueNums", "0")]);
            (sends[variant].clone(), vec![close])
        }
        RequestKind::SendBack => {
            let no_retries = plain(200).body(r#"{"groupName":"g","retryQueueNums":0}"#);
            (plain(code::CONSUMER_SEND_MSG_BACK), vec![no_retries])
        }
        RequestKind::EndTransaction => (plain(code::END_TRANSACTION), vec![]),
        RequestKind::Recall => (plain(code::RECALL_MESSAGE), delete_topic),
        RequestKind::CommitOffset => (plain(15), vec![with(15, &[("commitOffset", "2")])]),
        RequestKind::Lock => (plain(41), vec![plain(code::UNLOCK_BATCH_MQ)]),
        RequestKind::Unlock => return (plain(code::UNLOCK_BATCH_MQ), lock(), lock()),
        // The receiving node releases the locks of the consumer.
        RequestKind::Propose => return (with(35, &[("clientID", "c1")]), lock(), lock()),
        RequestKind::Pop => (
            with(
                code::POP_MESSAGE,
                &[("attemptId", ""), ("topic", "u"), ("maxMsgNums", "1")],
            ),
            vec![],
        ),
        RequestKind::Ack => (popped(code::ACK_MESSAGE, ""), delete_topic),
        RequestKind::BatchAck => {
            let acks = format!(
                r#"{{"acks":[{{"c":"pops","t":"t","q":0,"pt":{pop_ms},"so":0,"b":"AQ=="}}]}}"#
            );
            (plain(200_151).body(&acks), delete_topic)
        }
        RequestKind::ChangeInvisible => {
            (popped(200_053, "650000"), vec![popped(200_053, "350000")])
        }
        RequestKind::Renew => {
            let (queue, offsets) = (0, vec![0]);
            let receipt = QueueAck {
                group,
                topic,
                queue,
                offsets,
                pop_ms,
            };
            (
                grpc(ClientRequest::Renew(RenewRequest {
                    messages: vec![receipt],
                    invisible_ms: 3 * 3_600_000,
                })),
                vec![release],
            )
        }
        RequestKind::Release => (release, vec![grpc(held_pop("u"))]),
        RequestKind::DeadLetter => {
            let receipt = Ok(MessageReceipt {
                pop_ms,
                revive_queue: 0,
            });
            let message = AckRequest {
                group,
                topic,
                queue: 0,
                offset: 0,
                receipt,
            };
            (
                grpc(ClientRequest::DeadLetter(DeadLetterRequest(message))),
                vec![],
            )
        }
        _ => panic!("{kind:?} has no case"),
    };
    (request, vec![], conflict)
}

/// Returns the request, the setup and the conflict of an admin request.
fn admin_case(code: i32) -> (Call, Vec<Call>, Vec<Call>) {
    let of_topic = |code, topic| with(code, &[("topic", topic)]);
    let of_ann = |code, password| {
        with(code, &[("username", "ann")])
            .body(&format!(r#"{{"password":"{password}-is-the-value"}}"#))
    };
    let mode = |mode| {
        plain(code).body(&format!(
            r#"{{"topic":"t","consumerGroup":"g","mode":"{mode}"}}"#
        ))
    };
    let half = || {
        vec![with(
            code::SEND_MESSAGE,
            &[("properties", "TRAN_MSG\u{1}true")],
        )]
    };
    let finalize = || vec![with(code::FINALIZE_UPGRADE, &[("level", "2")])];
    let delete_key = with(code::DELETE_KV_CONFIG, &[("key", "k")]);
    let (request, conflict) = match code {
        code::UPDATE_AND_CREATE_TOPIC => (of_topic(code, "x"), vec![of_topic(215, "x")]),
        code::UPDATE_AND_CREATE_TOPIC_LIST => (plain(code), vec![of_topic(215, "l")]),
        code::DELETE_TOPIC_IN_BROKER => (
            of_topic(code, "u"),
            vec![of_topic(17, "u"), of_topic(10, "u")],
        ),
        code::PURGE_TOPIC => {
            let request = of_topic(code, "u");
            return (request, finalize(), vec![of_topic(10, "u")]);
        }
        code::DELETE_OFFSETS => {
            let request = with(code, &[("group", "g"), ("topic", "t")]);
            return (
                request,
                [finalize(), vec![plain(15)]].concat(),
                vec![plain(15)],
            );
        }
        code::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP => (
            plain(code).body(r#"{"groupName":"h"}"#),
            vec![with(207, &[("groupName", "h")])],
        ),
        code::DELETE_SUBSCRIPTIONGROUP => (with(code, &[("groupName", "g")]), vec![plain(200)]),
        code::SET_MESSAGE_REQUEST_MODE => (mode("POP"), vec![mode("PULL")]),
        code::INVOKE_BROKER_TO_RESET_OFFSET => {
            let to_end = [
                ("topic", "t"),
                ("timestamp", "-1"),
                ("queueId", ""),
                ("offset", ""),
            ];
            (with(code, &to_end), vec![plain(code::SEND_MESSAGE); 3])
        }
        code::UPDATE_BROKER_CONFIG => {
            (plain(code), vec![plain(code).body("transactionCheckMax=9")])
        }
        code::WIPE_WRITE_PERM_OF_BROKER => (plain(code), vec![plain(327)]),
        code::ADD_WRITE_PERM_OF_BROKER => (plain(code), vec![plain(205)]),
        code::PUT_KV_CONFIG => (plain(code), vec![delete_key]),
        code::DELETE_KV_CONFIG => return (delete_key, vec![plain(100)], vec![plain(100)]),
        code::AUTH_CREATE_USER => (plain(code), vec![plain(code::AUTH_DELETE_USER)]),
        code::AUTH_UPDATE_USER => (of_ann(code, 2), vec![of_ann(code, 3)]),
        code::AUTH_DELETE_USER => (of_ann(code, 1), vec![of_ann(code::AUTH_CREATE_USER, 1)]),
        code::AUTH_CREATE_ACL | code::AUTH_UPDATE_ACL => (plain(code), vec![plain(3008)]),
        code::AUTH_DELETE_ACL => return (plain(code), vec![plain(3006)], vec![plain(3006)]),
        code::RESUME_CHECK_HALF_MESSAGE => {
            (plain(code), vec![with(30003, &[("outcome", "rollback")])])
        }
        code::RESOLVE_TRANSACTIONS => {
            return (with(code, &[("outcome", "rollback")]), half(), half());
        }
        code::RESEND_DEAD_LETTERS | code::PURGE_DEAD_LETTERS => {
            let fields = [("topic", "%DLQ%pops"), ("properties", "RETRY_TOPIC\u{1}t")];
            let letter = with(code::SEND_MESSAGE, &fields);
            let setup = vec![of_topic(17, "%DLQ%pops"), letter.clone()];
            return (plain(code), setup, vec![letter]);
        }
        // These requests leave no trace in the state of this test.
        code::DELETE_EXPIRED_COMMITLOG
        | code::SET_VOTER
        | code::SET_MAINTENANCE
        | code::FINALIZE_UPGRADE
        | code::CONTROLLER_ELECT_MASTER
        | code::CONTROLLER_CLEAN_BROKER_DATA => (plain(code), vec![]),
        _ => panic!("the request {code} has no case"),
    };
    (request, vec![], conflict)
}

/// Runs `test` on a new runtime, whose end stops the nodes.
fn run<T>(test: impl Future<Output = T>) -> T {
    let mut builder = seeded_tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_time().start_paused(true).build().unwrap();
    runtime.block_on(test)
}

async fn conflict_and_settle(case: &Case, server: &Server, then: impl AsyncFnOnce()) {
    for call in &case.conflict {
        call.at(server).await;
    }
    then().await;
    // Released messages are requeued after a second.
    sleep(Duration::from_millis(1500)).await;
}

/// Returns the state after one execution of the request, or none, and the response.
async fn expected(kind: RequestKind, variant: usize, executes: bool) -> (String, String) {
    let server = Server::with("tls.server.mode=disabled").await;
    let case = case(kind, variant, &server).await;
    let response = if executes {
        case.request.at(&server).await
    } else {
        UNKNOWN.into()
    };
    conflict_and_settle(&case, &server, async || {}).await;
    (state_of(&server.node.store), response)
}

/// Executes a case under `fault`, and returns the response to its request.
async fn execute(case: &Case, group: &Group, fault: Fault) -> String {
    let (leader, follower, links) = (&group.leader, &group.follower, &group.links);
    sleep(ms(200)).await;
    match fault {
        Fault::LostResponse | Fault::LeaderChange => {
            links.hold_responses();
            let end_fault = async || {
                if fault == Fault::LeaderChange {
                    let successor = group.others[0].node.id();
                    let raft = &leader.node.routing.group;
                    raft.transfer_to(successor).await.unwrap();
                }
                links.reset();
            };
            let conflict = async {
                sleep(ms(100)).await;
                conflict_and_settle(case, leader, end_fault).await;
            };
            tokio::join!(case.request.at(follower), conflict).0
        }
        Fault::LateRequest => {
            links.pass_requests(false);
            let response = case.request.at(follower).await;
            conflict_and_settle(case, leader, async || links.pass_requests(true)).await;
            response
        }
        Fault::DeposedLeader => {
            group.cut_input(leader);
            let conflict = async {
                sleep(ms(20)).await;
                group.isolate(leader);
                conflict_and_settle(case, group.successor().await, async || group.heal()).await;
            };
            tokio::join!(case.request.at(leader), conflict).0
        }
    }
}

/// Returns the state and the response after a fault.
async fn faulty(kind: RequestKind, variant: usize, mode: Mode, fault: Fault) -> (String, String) {
    let group = Group::start(mode, "").await;
    let case = case(kind, variant, &group.leader).await;
    let response = execute(&case, &group, fault).await;
    (state_of(&group.leader.node.store), response)
}

fn check_all(mode: Mode, fault: Fault) {
    let endpoints = crate::handlers::endpoints();
    let mut endpoints: Vec<_> = endpoints.all().collect();
    endpoints.retain(|endpoint| !matches!(endpoint.handler, Handler::Read(..)));
    // The leader does not forward an action of its own client, so the action has no second copy.
    endpoints.retain(|endpoint| fault != Fault::DeposedLeader || !endpoint.is_action());
    endpoints.sort_by_key(|endpoint| format!("{:?}", endpoint.kind));
    let mut failures = String::new();
    for endpoint in endpoints {
        let kind = endpoint.kind;
        let variants = match kind {
            RequestKind::Send => 0..SEND_VARIANTS,
            RequestKind::Recall => 0..RECALL_VARIANTS,
            // A first pop waits for its initial offsets, so a deposed leader never proposes it.
            RequestKind::Pop if fault == Fault::DeposedLeader => 1..POP_VARIANTS,
            RequestKind::Pop => 0..POP_VARIANTS,
            _ => 0..1,
        };
        for variant in variants {
            let (state, response) = run(faulty(kind, variant, mode, fault));
            let (executed, mut wanted) = run(expected(kind, variant, true));
            assert!(
                wanted.starts_with("0 ") || wanted.starts_with("Ok") || endpoint.is_action(),
                "{kind:?}: {wanted}"
            );
            if endpoint.is_action() || (fault == Fault::LateRequest && response == UNKNOWN) {
                wanted = UNKNOWN.into();
            }
            let may_be_skipped = fault == Fault::LateRequest && response == UNKNOWN;
            let is_skipped = || may_be_skipped && state == run(expected(kind, variant, false)).0;
            if response != wanted {
                failures += &format!("{kind:?} {variant}: {response}, expected {wanted}\n");
            }
            if state != executed && !is_skipped() {
                let lines = state.lines().zip(executed.lines());
                let (is, wanted) = lines
                    .into_iter()
                    .find(|(is, wanted)| is != wanted)
                    .unwrap_or(("other users", ""));
                failures += &format!("{kind:?} {variant}: state {is}, expected {wanted}\n");
            }
        }
    }
    assert!(failures.is_empty(), "{failures}");
}

#[test]
fn a_write_whose_response_is_lost_takes_effect_once() {
    check_all(Mode::DLedger, Fault::LostResponse);
}

#[test]
#[ignore = "starts a group for every endpoint"]
fn a_late_write_does_not_take_effect_behind_a_later_write() {
    check_all(Mode::DLedger, Fault::LateRequest);
}

#[test]
#[ignore = "starts a group for every endpoint"]
fn a_write_through_a_slave_whose_response_is_lost_takes_effect_once() {
    check_all(Mode::MasterSlave, Fault::LostResponse);
}

#[test]
#[ignore = "starts a group for every endpoint"]
fn a_late_write_through_a_slave_does_not_take_effect_behind_a_later_write() {
    check_all(Mode::MasterSlave, Fault::LateRequest);
}

#[test]
#[ignore = "starts a group for every endpoint"]
fn a_write_that_is_repeated_at_the_next_leader_takes_effect_once() {
    check_all(Mode::DLedger, Fault::LeaderChange);
}

#[test]
#[ignore = "starts a group for every endpoint"]
fn a_write_at_a_deposed_leader_takes_effect_once() {
    check_all(Mode::DLedger, Fault::DeposedLeader);
}

/// Returns the number of notifications of one reset, for a consumer that is connected to all nodes.
async fn reset_notifications(fault: Fault) -> usize {
    let group = with_topic(Mode::DLedger, "useServerSideResetOffset=false").await;
    let mut connections: Vec<_> = group.servers().map(Server::client).collect();
    for connection in &mut connections {
        connection.heartbeat("c1", "t", "*").await;
    }
    let (request, _, conflict) = admin_case(code::INVOKE_BROKER_TO_RESET_OFFSET);
    let response = execute(&Case { request, conflict }, &group, fault).await;
    let expires = fault == Fault::LateRequest;
    let expected = if expires { UNKNOWN } else { "0 " };
    assert!(response.starts_with(expected), "{fault:?}: {response}");
    let offset = group.leader.node.store.consumer_offset("g", "t", 0);
    assert_eq!(offset.is_none(), expires, "{fault:?}");
    let mut count = 0;
    for connection in &mut connections {
        while let Ok(frame) = timeout(ms(10), connection.frame()).await {
            count += usize::from(frame.header.code == code::RESET_CONSUMER_CLIENT_OFFSET);
        }
    }
    count
}

#[test]
fn a_repeated_reset_notifies_a_consumer_once() {
    let counts = FAULTS.map(|fault| run(reset_notifications(fault)));
    assert_eq!(counts, [1, 0, 1, 1], "notifications after {FAULTS:?}");
}

/// Returns the number of requests that another broker group receives for one gRPC recall.
async fn recall_relays(fault: Fault) -> usize {
    const TOPICS: &str = r#"{"topicConfigSerializeWrapper":{"topicConfigTable":
        {"t":{"topicName":"t","readQueueNums":1,"writeQueueNums":1,"perm":6}}}}"#;
    let group = with_topic(Mode::DLedger, "").await;
    let listener = Net::listen(&group.leader.net, "h:1").await.unwrap();
    let connect = |server: &Server| server.connect(LOCAL_CALLER, Listener::NameServer);
    let mut registrations: Vec<_> = group.servers().map(connect).collect();
    for connection in &mut registrations {
        let (mut fields, _) = valid(code::REGISTER_BROKER).unwrap();
        fields.push((crate::handlers::naming::ALL_TOPICS, "true"));
        let header = connection
            .call(code::REGISTER_BROKER, &fields, TOPICS)
            .await
            .header;
        assert_eq!(header.code, 0, "{:?}", header.remark);
    }
    let count = Cell::new(0);
    let accept = async |()| Some((listener.accept().await.ok()?.0, ()));
    let other_group = stream::unfold((), accept).for_each_concurrent(None, async |mut stream| {
        let mut bytes = BytesMut::new();
        while stream.read_buf(&mut bytes).await.is_ok_and(|read| read > 0) {
            if let Some(Frame { header, .. }) = Frame::decode(&mut bytes).unwrap() {
                count.set(count.get() + usize::from(header.code == code::RECALL_MESSAGE));
                Reply::new(0).answering(header.opaque).encode(&mut bytes);
                stream.write_all_buf(&mut bytes).await.unwrap();
            }
        }
    });
    let handle = RecallHandle {
        topic: "t".into(),
        broker_name: "other".into(),
        due_ms: 0,
        unique_key: "k".into(),
        offset: 0,
    };
    let case = Case {
        request: Call::GrpcRecall(handle.encode()),
        conflict: vec![],
    };
    tokio::select! {
        () = other_group => unreachable!("the listener stays open"),
        response = execute(&case, &group, fault) => assert_eq!(response, "Ok 1", "{fault:?}"),
    }
    count.get()
}

#[test]
fn a_recall_for_another_broker_group_is_relayed_once() {
    for fault in FAULTS {
        assert_eq!(run(recall_relays(fault)), 1, "relays after {fault:?}");
    }
}

impl Server {
    async fn call_as_grpc(&self, body: ClientRequest) -> Outcome {
        let caller = Caller {
            principal: Principal::Admin,
            listener: Listener::Grpc,
            ..Caller::NODE
        };
        self.call(Request::new(body, caller, Instant::now())).await
    }
}

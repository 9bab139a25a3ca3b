//! The calls that register clients: the telemetry stream, heartbeats and termination.

use std::sync::Arc;

use futures_util::stream::{self, BoxStream, StreamExt};
use prost::Message as _;
use quorumlog_api::{ClientRequest, Failure, ReleaseRequest, UnregisterRequest};
use quorumlog_protocol::body::{EXPRESSION_TAG, Subscription};
use quorumlog_protocol::grpc::{
    self, ClientType, Code, Command, Duration, FilterExpression, FilterType, PubSub, RetryPolicy,
    Settings, Status, Strategy, TelemetryCommand,
};
use quorumlog_store::SubscriptionGroupConfig;
use quorumlog_store::state::popped::POP_MESSAGES_MAX;
use serde_json::Value;
use tokio::sync::mpsc;

use super::call::{Call, PlainBodies};

use super::framing::{Reader, Use, count_fields};
use super::libraries::Backoff;
use super::message::is_compressed;
use super::session::{Outgoing, Sent};
use super::status::{self, require};
use crate::handlers::Node;

/// The length of a push consumer's long polls, which is also the longest long poll.
pub(super) const POLL_MAX: std::time::Duration = std::time::Duration::from_secs(20);
/// The most fields in a client's settings. Each topic is one field.
const SETTINGS_FIELDS_MAX: usize = 4096;
/// The delays between the deliveries of a message in RocketMQ's default retry policy, in seconds.
const RETRY_SECONDS: [i64; 18] = [
    1, 5, 10, 30, 60, 120, 180, 240, 300, 360, 420, 480, 540, 600, 1200, 1800, 3600, 7200,
];

/// The delays between the attempts of a send, as in RocketMQ's proxy.
const SEND_BACKOFF: grpc::ExponentialBackoff = grpc::ExponentialBackoff {
    initial: Some(Duration {
        seconds: 0,
        nanos: 10_000_000,
    }),
    max: Some(Duration {
        seconds: 1,
        nanos: 0,
    }),
    multiplier: 2.0,
};
/// The most delays that an exponential retry policy is expanded to.
const EXPONENTIAL_DELAYS_MAX: usize = 64;

/// Serves a telemetry stream, and returns the broker's side of it.
pub(super) fn open(
    call: Call,
    reader: Reader,
) -> BoxStream<'static, Result<TelemetryCommand, tonic::Status>> {
    let (sender, mut receiver) = mpsc::unbounded_channel::<Outgoing>();
    let (session, pacer) = (call.session(), call.node().routing.limits.pacer.clone());
    session.attach(sender.clone());
    let call = Arc::new(call);
    let writer = call.clone();
    let reading = async move {
        let result = tokio::select! {
            result = read(&call, reader, &sender) => result,
            () = sender.closed() => Ok(()),
            () = call.connection.draining() => Ok(()),
        };
        let end = result.err().unwrap_or_else(|| tonic::Status::ok(""));
        // The client may have cancelled the stream.
        let _ = sender.send((Err(end), call.connection.memory.charge(Use::Response, 0)));
    };
    let tasks = &writer.node().routing.tasks;
    let paced = async move { pacer.paced(Box::pin(reading)).await };
    tasks.spawn_finite("gRPC telemetry", paced);
    stream::poll_fn(move |task| receiver.poll_recv(task))
        .then(move |outgoing| with_plain_body(writer.clone(), outgoing))
        // The encoder keeps the buffer of the latest large body, so its memory stays charged.
        .scan(None, |held, (item, memory)| {
            *held = memory.or(held.take());
            std::future::ready(Some(item))
        })
        .boxed()
}

/// Decompresses the message of a command, at the time when the client can take the command.
async fn with_plain_body(
    call: Arc<Call>,
    (mut item, _charge): Outgoing,
) -> (Result<TelemetryCommand, tonic::Status>, Option<PlainBodies>) {
    let message = match item.as_mut().ok().and_then(|item| item.command.as_mut()) {
        Some(Command::RecoverOrphanedTransactionCommand(check)) => check.message.as_mut_slice(),
        Some(Command::VerifyMessageCommand(verify)) => verify.message.as_mut_slice(),
        _ => &mut [],
    };
    if !message.iter().any(is_compressed) {
        return (item, None);
    }
    match Box::pin(call.decompress_stored(message, false)).await {
        Ok(memory) => (item, Some(memory)),
        Err(status) => (Err(stream_error(status)), None),
    }
}

async fn read(
    call: &Call,
    mut reader: Reader,
    replies: &mpsc::UnboundedSender<Outgoing>,
) -> Result<(), tonic::Status> {
    let is_nested = |depth, number| matches!((depth, number), (0, 2) | (1, 2 | 3 | 5 | 6));
    while let Some(bytes) = reader.next().await? {
        let counted = count_fields(&bytes, 0, is_nested, SETTINGS_FIELDS_MAX);
        let received = counted.and_then(|_| TelemetryCommand::decode(bytes).ok());
        let received = received.ok_or_else(|| {
            tonic::Status::invalid_argument("the command is malformed, or has too many topics")
        })?;
        match received.command.clone() {
            Some(Command::Settings(settings)) => {
                let settings = complete(call, *settings).await.map_err(stream_error)?;
                let _ = replies.send(call.session().outgoing(Command::Settings(settings.into())));
            }
            Some(
                Command::ThreadStackTrace(grpc::ThreadStackTrace { nonce, .. })
                | Command::VerifyMessageResult(grpc::VerifyMessageResult { nonce }),
            ) => call.session().answered(&nonce, received),
            _ => {}
        }
    }
    Ok(())
}

/// Converts a status to the gRPC error with which a telemetry stream ends.
pub(super) fn stream_error(status: Status) -> tonic::Status {
    let message = format!("{}: {}", status.code, status.message);
    if status.code < Code::InternalServerError as i32 {
        tonic::Status::invalid_argument(message)
    } else {
        tonic::Status::internal(message)
    }
}

/// Registers a client by its settings, and fills in the settings that the broker decides.
async fn complete(call: &Call, mut settings: Settings) -> Result<Settings, Status> {
    let (node, client_type) = (call.node(), settings.client_type());
    settings.backoff_policy = Some(match &mut settings.pub_sub {
        Some(PubSub::Publishing(publishing)) => {
            let topics = publishing
                .topics
                .iter()
                .map(|topic| status::topic(call.config(), Some(topic)));
            let topics: Vec<_> = topics.collect::<Result<_, _>>()?;
            call.register(|client| {
                topics
                    .iter()
                    .for_each(|topic| client.produce(topic, Sent::Nothing))
            })
            .await?;
            publishing.max_body_size = node.config.message_bytes_max as i32;
            publishing.validate_message_type = node.config.grpc.checks_message_type;
            RetryPolicy {
                max_attempts: 3,
                strategy: Some(Strategy::ExponentialBackoff(SEND_BACKOFF)),
            }
        }
        // Java reports only that a refused stream is closed. With these settings, it starts, and
        // shows the refusal of its first subscription.
        Some(PubSub::Subscription(wanted)) if is_lite(client_type) => {
            let _ = call.session().lite.set(());
            wanted.lite_subscription_quota = Some(i32::MAX);
            wanted.max_lite_topic_size = Some(i32::MAX);
            retry_policy(&SubscriptionGroupConfig::new(""), call.library().backoff)
        }
        Some(PubSub::Subscription(wanted)) => {
            let group = subscribe(call, wanted, is_push(client_type)?).await?;
            wanted.fifo = Some(group.orderly);
            wanted.receive_batch_size = Some(POP_MESSAGES_MAX as i32);
            wanted.long_polling_timeout = Some(Duration::from_ms(POLL_MAX.as_millis() as i64));
            retry_policy(&group, call.library().backoff)
        }
        None => {
            return Err(
                Code::BadRequest.because("settings has neither publishing nor subscription")
            );
        }
    });
    settings.metric = Some(grpc::Metric { on: false });
    Ok(settings)
}

fn is_lite(client_type: ClientType) -> bool {
    matches!(
        client_type,
        ClientType::LitePushConsumer | ClientType::LiteSimpleConsumer
    )
}

/// Returns the refusal of each call of a lite consumer.
pub(super) fn no_lite_topics() -> Status {
    Code::NotImplemented
        .because("lite topics are not supported: use a push consumer or a simple consumer")
}

fn is_push(client_type: ClientType) -> Result<bool, Status> {
    if is_lite(client_type) {
        return Err(no_lite_topics());
    }
    let is_served = matches!(
        client_type,
        ClientType::PushConsumer | ClientType::SimpleConsumer
    );
    require(
        is_served,
        Code::UnrecognizedClientType,
        "client_type must be PRODUCER, PUSH_CONSUMER or SIMPLE_CONSUMER",
    )?;
    Ok(client_type == ClientType::PushConsumer)
}

/// Registers a consumer, and returns the configuration of its group.
async fn subscribe(
    call: &Call,
    wanted: &grpc::Subscription,
    is_push: bool,
) -> Result<SubscriptionGroupConfig, Status> {
    let (node, group) = (
        call.node(),
        status::group(call.config(), wanted.group.as_ref())?,
    );
    let mut subscriptions = Vec::new();
    for entry in &wanted.subscriptions {
        let topic = status::topic(call.config(), entry.topic.as_ref())?;
        subscriptions.push(subscription(topic, entry.expression.as_ref(), node));
    }
    call.register(|client| client.join(&group, is_push).clone_from(&subscriptions))
        .await?;
    // The group may exist, and default settings would let a FIFO consumer break the order.
    if !node.store.has_group(&group)
        && let Err(reason) = node.routing.verdict().local_reads
    {
        let why = format!("the group {group} is unknown to this node, which {reason}");
        let refusal = node
            .routing
            .explain_missing_state(Failure::Unavailable(why));
        return Err(status::of_refusal(refusal));
    }
    node.group_or_new(&group).map_err(status::of_refusal)
}

/// Converts a filter to a subscription that supersedes all earlier ones.
pub(super) fn subscription(
    topic: String,
    filter: Option<&FilterExpression>,
    node: &Node,
) -> Subscription {
    let is_sql = filter.is_some_and(|filter| filter.r#type() == FilterType::Sql);
    Subscription {
        topic,
        expression: filter
            .map_or("*", |filter| filter.expression.trim())
            .to_string(),
        expression_type: if is_sql { "SQL92" } else { EXPRESSION_TAG }.to_string(),
        version: node.wall_time_ms(),
    }
}

/// Converts a group's `groupRetryPolicy` into a kind that the client supports. Exponential
/// backoff keeps the first delay, its growth and the longest delay.
fn retry_policy(group: &SubscriptionGroupConfig, backoff: Backoff) -> RetryPolicy {
    let delays = retry_delays_ms(group.retry_policy.as_deref().unwrap_or_default());
    let strategy = if backoff == Backoff::Exponential {
        let first = delays.first().copied().unwrap_or(0).max(1);
        let second = delays.get(1).copied().unwrap_or(first);
        Strategy::ExponentialBackoff(grpc::ExponentialBackoff {
            initial: Some(Duration::from_ms(first)),
            max: Some(Duration::from_ms(delays.into_iter().fold(first, i64::max))),
            multiplier: (second as f32 / first as f32).max(1.0),
        })
    } else {
        let next = delays.into_iter().map(Duration::from_ms).collect();
        Strategy::CustomizedBackoff(grpc::CustomizedBackoff { next })
    };
    RetryPolicy {
        max_attempts: group.retry_max_times.max(0).saturating_add(1),
        strategy: Some(strategy),
    }
}

/// Returns the delays of a policy in JSON. Missing values have RocketMQ's defaults. An exponential
/// policy becomes a list too, because the Python client ignores any other kind.
fn retry_delays_ms(policy: &str) -> Vec<i64> {
    let policy: Value = policy.parse().unwrap_or_default();
    if policy["type"] == "EXPONENTIAL" {
        let number = |name, default| {
            policy["exponentialRetryPolicy"][name]
                .as_i64()
                .unwrap_or(default)
        };
        let (max, multiplier) = (number("max", 7_200_000), number("multiplier", 2));
        let next = |ms: &i64| (*ms < max).then(|| ms.saturating_mul(multiplier).min(max));
        let delays = std::iter::successors(Some(number("initial", 5_000).min(max)), next);
        return delays.take(EXPONENTIAL_DELAYS_MAX).collect();
    }
    let listed = policy["customizedRetryPolicy"]["next"]
        .as_array()
        .into_iter()
        .flatten();
    let listed = Vec::from_iter(listed.filter_map(Value::as_i64));
    if listed.is_empty() {
        RETRY_SECONDS.map(|seconds| seconds * 1000).into()
    } else {
        listed
    }
}

pub(super) async fn heartbeat(
    call: &Call,
    request: grpc::HeartbeatRequest,
) -> Result<grpc::HeartbeatResponse, Status> {
    if request.client_type() == ClientType::Producer {
        call.register(|_| {}).await?;
    } else {
        let is_push = is_push(request.client_type())?;
        let group = status::group(call.config(), request.group.as_ref())?;
        call.register(|client| _ = client.join(&group, is_push))
            .await?;
    }
    Ok(grpc::HeartbeatResponse::default())
}

pub(super) async fn terminate(
    call: &Call,
    request: grpc::NotifyClientTerminationRequest,
) -> Result<grpc::NotifyClientTerminationResponse, Status> {
    if let Some(group) = request.group.filter(|group| !group.name.is_empty()) {
        let (group, client_id) = (
            status::group(call.config(), Some(&group))?,
            call.client_id.clone(),
        );
        let leaving = UnregisterRequest {
            client_id: client_id.clone(),
            producer_group: None,
            consumer_group: Some(group.clone()),
        };
        call.request_as_member(ClientRequest::Unregister(leaving))
            .await
            .map_err(status::of_refusal)?;
        // The long polls of the client must end first, or they would take the released messages.
        call.connection.end_session(&call.client_id);
        // If this fails, the leader releases the messages when it notices that the client has left.
        let _ = call
            .request(ClientRequest::Release(ReleaseRequest { group, client_id }))
            .await;
    } else {
        call.connection.end_session(&call.client_id);
    }
    Ok(grpc::NotifyClientTerminationResponse::default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_has_its_own_retry_policy_or_the_default() {
        let listed = r#"{"type":"CUSTOMIZED","customizedRetryPolicy":{"next":[5,1500]}}"#;
        let growing = r#"{"type":"EXPONENTIAL","exponentialRetryPolicy":{"initial":7,"max":30}}"#;
        assert_eq!(retry_delays_ms("")[..3], [1_000, 5_000, 10_000]);
        assert_eq!(retry_delays_ms(listed), [5, 1_500]);
        assert_eq!(retry_delays_ms(growing), [7, 14, 28, 30]);
        assert_eq!(
            retry_policy(&SubscriptionGroupConfig::new("g"), Backoff::Listed).max_attempts,
            17
        );
    }
}

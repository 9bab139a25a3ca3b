//! The reasons why a procedure stops.

use quorumlog_client::{ClientError, LostGroup};

use super::handover::HandoverError;

/// A failure or a refusal. The message states the cause, and then the action for the operator.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "the messages describe the variants")]
pub enum MoveError {
    #[error("{server}: {source}. Correct the problem, and repeat the command")]
    Request { server: String, source: ClientError },
    #[error("the name servers do not list {name}. They list: {}", known.join(", "))]
    UnknownGroup { name: String, known: Vec<String> },
    #[error("{name}: {source}")]
    LostGroup { name: String, source: LostGroup },
    #[error("{0} has no leader or master. Repeat the command when it has one")]
    NoLeader(String),
    #[error("{0} is not a quorumlog group. Check --from and --into")]
    NotQuorumlog(String),
    #[error("{0} is a quorumlog group. Check --from, or use `quorumlog broker-group`")]
    NotRocketMq(String),
    #[error("no other group has the brokerClusterName of {0}. Name the sources with --from")]
    NoSource(String),
    #[error("{0} is read-only. Run `quorumlog broker-group resume {0}` first")]
    ReadOnly(String),
    #[error("{0}")]
    Unsupported(String),
    #[error("{topic} is not among the writable topics of {broker}. Check the names of the topics")]
    UnknownTopic { topic: String, broker: String },
    #[error("{0}. Give them the same value, and repeat the command")]
    Differs(super::differences::Difference),
    #[error(
        "{0} is both a topic and a consumer group. Pass --abandon Group:{0} or --abandon Topic:{0}"
    )]
    Ambiguous(String),
    #[error(
        "the groups differ in {0}, so clients would gain or lose rights. Give the new group the \
         same value, or pass --no-accounts"
    )]
    AccessDiffers(&'static str),
    #[error("{0} is a RocketMQ group. Create the accounts there, and pass --no-accounts")]
    ForeignAccounts(String),
    #[error(
        "cannot list the accounts of {0}. That needs a Super user. --no-accounts skips the accounts"
    )]
    HiddenAccounts(Box<MoveError>),
    #[error(
        "the user {name} cannot be copied: {why}. Correct that, or manage the user with \
         `quorumlog user` and `quorumlog acl` and pass --exclude-user {name}"
    )]
    User { name: String, why: String },
    #[error(
        "ACL 1.0 admits some addresses without a password, and quorumlog does not. Give those \
         clients credentials, and pass --drop-whitelists"
    )]
    Whitelists,
    #[error(
        "group {0} has Go or C++ consumers, which may lose the messages that they fail to consume \
         during a drain. Use `quorumlog import`, after --undo if the drain has begun. If the \
         clients are recent or the loss is acceptable, pass --accept-send-back-loss {0}"
    )]
    SendBackLoss(String),
    #[error(
        "the name server {server} does not route {topic} as {broker} has it. Check that \
         namesrvAddr of {broker} lists this server, and that the topic is writable there"
    )]
    NotRouted {
        server: String,
        topic: String,
        broker: String,
    },
    #[error(
        "some consumer groups have not found the queues of {broker}, so the queues stay closed \
         for sends. Give them the queues and repeat the command, or pass --assume-moved {groups}"
    )]
    MissingConsumers { broker: String, groups: String },
    #[error(
        "the keys of ordered topics would move to other queues. Stop their producers and pass \
         --producers-stopped {topics}, or give up the order with --accept-reorder {topics}. \
         `quorumlog migrate --into NAME --ordered {topics}` needs no stop"
    )]
    WouldReorder { topics: String },
    #[error(
        "ORDER_TOPIC_CONFIG fixes the write queues of {0}. Move it with `quorumlog migrate \
         --ordered {0}`. Or delete the entry with `mqadmin updateOrderConf`, while the topic's \
         producers are stopped and it has no lag"
    )]
    Pinned(String),
    #[error("{0} still gets messages, so its queues were not changed. Stop all its producers")]
    StillProducing(String),
    #[error(
        "{0} got messages while its queues changed, so keys may be out of order. Check its \
         producers and its consumers"
    )]
    ProducedDuringChange(String),
    #[error(
        "these consumers lag by more than --max-lag, so the change was not started: {}. Let them \
         catch up, raise --max-lag, or pass --abandon NAME",
        .0.join(", ")
    )]
    Lag(Vec<String>),
    #[error(
        "no other group takes the sends of {topics}. Run `quorumlog broker-group add OTHER --from \
         {broker}` first, or pass --abandon {topics}"
    )]
    OnlyHere { broker: String, topics: String },
    #[error("cannot move {topic} in order: {why}")]
    Handover { topic: String, why: HandoverError },
    #[error(
        "{0} is in several groups, so its producers must obey ORDER_TOPIC_CONFIG. Confirm with \
         --only-java-producers that all of them use the Java remoting client, without a proxy"
    )]
    UnconfirmedProducers(String),
    #[error("keys would move at an omitted name server. Pass all of {0} in --namesrv")]
    OmittedNameServer(String),
    #[error(
        "group {group} has {kind} clients, which may ignore ORDER_TOPIC_CONFIG and reorder keys. \
         If they send to no topic in --ordered, pass --unrelated-producers {group}"
    )]
    UnsuitableProducers { group: String, kind: String },
    #[error(
        "orderMessageEnable would activate the entry of {topic} in ORDER_TOPIC_CONFIG at {server}. \
         That entry differs from the topic's route, or names the group that closes. Correct or \
         delete it with `mqadmin updateOrderConf`, or add the topic to --ordered"
    )]
    OldEntry { topic: String, server: String },
    #[error(
        "a name server lost the fixed queues of {0} during the pause, so keys may be out of order. \
         Set orderMessageEnable=true in its file, and repeat the command"
    )]
    PinLost(String),
    #[error(
        "the leader of {0} was writable after the move, so keys may be out of order. Set \
         brokerPermission=4 in its configuration file, and repeat the command"
    )]
    FenceLost(String),
    #[error("the topics have not moved within --timeout")]
    Timeout,
    #[error(
        "{0}\nSends of the ordered topics may be paused. Repeat the command: without --undo to \
         open them in the new group, or with --undo to open them in the old group"
    )]
    Paused(Box<MoveError>),
    #[error(
        "{server} no longer holds the queues of {broker}, so broadcasting consumers may skip \
         messages. Stop them before the group returns, and check their offsets"
    )]
    HoldLost { server: String, broker: String },
    #[error("{}", .0.iter().map(MoveError::to_string).collect::<Vec<_>>().join("\n"))]
    Several(Vec<MoveError>),
}

impl MoveError {
    /// Returns whether a server could not respond, so that the state is unknown.
    pub fn is_unknown(&self) -> bool {
        match self {
            // quorumlog marks its temporary errors with a word in brackets.
            MoveError::Request { source, .. } => {
                !matches!(source, ClientError::Code { remark, .. } if !remark.starts_with('['))
            }
            MoveError::LostGroup { .. } | MoveError::NoLeader(_) => true,
            MoveError::Paused(cause) => cause.is_unknown(),
            _ => false,
        }
    }

    /// Returns the response code of a rejected request.
    pub fn code(&self) -> Option<i32> {
        match self {
            MoveError::Request { source, .. } => source.code(),
            _ => None,
        }
    }

    /// Returns the conversion for the errors of the requests to `server`.
    pub(super) fn at(server: &str) -> impl Fn(ClientError) -> MoveError {
        move |source| MoveError::Request {
            server: server.to_string(),
            source,
        }
    }

    pub(super) fn in_pause(self) -> MoveError {
        MoveError::Paused(Box::new(self))
    }

    /// Fails with all `errors`, if there are any.
    pub(super) fn join(errors: impl IntoIterator<Item = MoveError>) -> Result<(), MoveError> {
        let errors: Vec<_> = errors.into_iter().collect();
        if errors.is_empty() {
            Ok(())
        } else {
            Err(MoveError::Several(errors))
        }
    }
}

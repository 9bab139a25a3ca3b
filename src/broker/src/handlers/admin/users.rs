//! The requests that manage users and their policies (3001 to 3010), and the initial users.

use std::time::Duration;

use quorumlog_api::{Cause, Failure, Principal, REPLY_WITHIN, RequestKind};
use quorumlog_limits::LogRateLimit;
use quorumlog_protocol::access::wire::{self, AclInfo, UserInfo};
use quorumlog_protocol::access::{Change, Credentials, PolicyError, User, Users, password};
use quorumlog_protocol::body::{from_json, json};
use quorumlog_protocol::codes::{request as code, response};
use quorumlog_protocol::frame::Reply;
use quorumlog_raft::WriteKind;
use quorumlog_store::Command;
use serde::Serialize;
use tokio::time::Instant;

use super::Admin;
use super::unapplied_users::UnappliedUsers;
use crate::handlers::context::Proposing;
use crate::routing::endpoint::authorizer::Knowledge;
use crate::routing::endpoint::{Audience, Endpoint, Placement, Prepared, admin_read, done, needs};
use crate::routing::request::Request;
use crate::routing::{VERDICT_INTERVAL, wait_for_change};

/// The time for which a node that has replayed its log waits for the leader to create its initial
/// users.
const INITIAL_USERS_WAIT: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
const WEAK_PASSWORD_FIX: &str = "Let `quorumlog user` generate a password, or keep the password \
                                 of existing applications with its option --allow-weak-password";

pub(super) const ENDPOINTS: &[Endpoint<Admin>] = &[
    changing(code::AUTH_CREATE_USER),
    changing(code::AUTH_UPDATE_USER),
    changing(code::AUTH_DELETE_USER),
    showing(code::AUTH_GET_USER),
    showing(code::AUTH_LIST_USER),
    changing(code::AUTH_CREATE_ACL),
    changing(code::AUTH_UPDATE_ACL),
    changing(code::AUTH_DELETE_ACL),
    showing(code::AUTH_GET_ACL),
    showing(code::AUTH_LIST_ACL),
];

const fn changing(code: i32) -> Endpoint<Admin> {
    let kind = RequestKind::Admin(code);
    let audience = Audience::Admin(needs::update_cluster);
    Endpoint {
        // RocketMQ rejects a change with this code.
        rejection: Cause::Forbidden,
        // The reachable nodes enforce the change before its response.
        waits_for_peers: true,
        ..Endpoint::write(kind, WriteKind::State, audience, &change, &done)
    }
}

const fn showing(code: i32) -> Endpoint<Admin> {
    Endpoint::read(
        RequestKind::Admin(code),
        Placement::FreshOrLastKnown,
        Audience::Admin(needs::get_cluster),
        &|node, request| admin_read(async { show(node, request) }),
    )
    .expensive()
}

fn invalid(error: impl ToString) -> Failure {
    Cause::InvalidParameter.refusal(error.to_string())
}

fn change(node: &Admin, request: &Request) -> Result<Prepared, Failure> {
    let (name, change) = requested_change(request)?;
    Users::check_name(&name).map_err(invalid)?;
    let (routing, login) = (&node.routing, request.caller.login);
    // Without a user, the request was admitted because it comes from an admin's address.
    let by_super = login.id().is_none() || routing.authorizer.is_super(login);
    let command = Command::ChangeUser {
        name,
        change,
        by_super,
    };
    Ok(command.into())
}

fn requested_change(request: &Request) -> Result<(String, Change), Failure> {
    let (header, body) = (&request.frame().header, &request.frame().body);
    let field = |name| header.ext.text(name).filter(|text| !text.trim().is_empty());
    // The audit log has the header's name, so the body must not name another user.
    let same = |header: Option<&str>, body: Option<&str>| match (header, body) {
        (Some(header), Some(body)) if header != body && !body.is_empty() => {
            Err(invalid("the header and the body name different users"))
        }
        _ => Ok(header.unwrap_or_default().to_string()),
    };
    let user_of = |subject: &str| wire::user_of(subject).map(str::to_string).map_err(invalid);
    Ok(match header.code {
        code::AUTH_CREATE_USER | code::AUTH_UPDATE_USER => {
            // The parser's message could quote the password.
            let info: UserInfo = from_json("a user", body)
                .map_err(|_| invalid("the body is not a user with text fields"))?;
            let name = same(field("username"), info.username.as_deref())?;
            let fields = info.fields().map_err(invalid)?;
            if let Some(new) = &fields.password
                && field(password::ALLOW_WEAK) != Some("true")
            {
                password::check_strength(&name, new)
                    .map_err(|weakness| invalid(format!("{weakness}. {WEAK_PASSWORD_FIX}")))?;
            }
            match header.code {
                code::AUTH_CREATE_USER => (name, Change::Create(fields)),
                _ => (name, Change::Update(fields)),
            }
        }
        code::AUTH_DELETE_USER => (same(field("username"), None)?, Change::Delete),
        code::AUTH_CREATE_ACL | code::AUTH_UPDATE_ACL => {
            let info: AclInfo = from_json("an ACL", body)?;
            let name = user_of(&same(field("subject"), Some(&info.subject))?)?;
            (name, Change::Allow(info.entries().map_err(invalid)?))
        }
        _ => {
            let entry = |resource: &str| -> Result<_, PolicyError> {
                Ok((wire::policy_type(field("policyType"))?, resource.parse()?))
            };
            let entry = field("resource").map(entry).transpose().map_err(invalid)?;
            (
                user_of(&same(field("subject"), None)?)?,
                Change::Revoke(entry),
            )
        }
    })
}

/// Returns a success with `found` as its body. RocketMQ sends no body if it finds nothing.
fn reply(found: Option<impl Serialize>) -> Reply {
    Reply::new(response::SUCCESS).with_body(found.map(|value| json(&value)).unwrap_or_default())
}

fn list<T: Serialize>(found: impl Iterator<Item = T>) -> Reply {
    reply(Some(Vec::from_iter(found)).filter(|all| !all.is_empty()))
}

fn show(node: &Admin, request: &Request) -> Result<Reply, Failure> {
    let (header, users) = (&request.frame().header, node.routing.authorizer.users());
    let field = |name| header.ext.text(name).unwrap_or_default();
    let acl = |user: &User, filter| {
        Some(AclInfo::of(&user.name, &user.policies, filter)).filter(|acl| !acl.policies.is_empty())
    };
    Ok(match header.code {
        code::AUTH_GET_USER => {
            Users::check_name(field("username")).map_err(invalid)?;
            reply(users.get(field("username")).map(UserInfo::of))
        }
        code::AUTH_LIST_USER => {
            let matching = users
                .iter()
                .filter(|user| user.name.contains(field("filter")));
            // The secret also admits a replica, which receives the passwords with the log.
            let has_passwords = field(wire::WITH_PASSWORDS) == "true"
                && request.caller.principal == Principal::Node
                && node.routing.authorizer.is_super(request.caller.login);
            if has_passwords {
                tracing::info!(target: "audit", address = %request.caller.address,
                    "audit: listed the passwords for a Super user with the cluster secret");
            }
            list(matching.map(|user| UserInfo {
                password: has_passwords.then(|| user.password.clone()),
                ..UserInfo::of(user)
            }))
        }
        code::AUTH_GET_ACL => {
            let user = users.get(wire::user_of(field("subject")).map_err(invalid)?);
            reply(user.and_then(|user| acl(user, "")))
        }
        _ => {
            let all = users
                .iter()
                .filter_map(|user| acl(user, field("resourceFilter")));
            list(all.filter(|acl| acl.subject.contains(field("subjectFilter"))))
        }
    })
}

/// Tracks what this node knows about the users, and creates the initial users of its configuration
/// once it is the leader. The log records each name, so a deleted user stays deleted.
pub(crate) async fn initialize(node: Proposing<Admin>) {
    let (routing, authorizer) = (&node.routing, &node.routing.authorizer);
    let mut missing = authorizer.config.initial_users.clone();
    if !authorizer.config.authenticates && missing.is_empty() {
        return;
    }
    let (mut view, mut replayed_at) = (routing.group.view(), None);
    let mut unapplied = UnappliedUsers::default();
    let warnings = LogRateLimit::new();
    loop {
        let mut knowledge = routing.verdict().logins;
        if view.borrow_and_update().replayed {
            authorizer.unapplied.write().clear();
            let users = authorizer.users();
            missing.retain(|user| !users.initialized().contains(&user.username));
            let waited = replayed_at.get_or_insert_with(Instant::now).elapsed();
            if !missing.is_empty() && waited <= INITIAL_USERS_WAIT {
                knowledge = Knowledge::Loading;
            }
        } else if knowledge != Knowledge::Loading {
            match unapplied.names(&node, &warnings).await {
                Some(names) => *authorizer.unapplied.write() = names,
                None => knowledge = Knowledge::Loading,
            }
        }
        authorizer.knowledge.send_replace(knowledge);
        if let Some(user) = missing
            .first()
            .filter(|_| replayed_at.is_some() && routing.accepts(WriteKind::State))
        {
            create_super(&node, user).await;
        }
        let pause = match knowledge {
            Knowledge::Current => VERDICT_INTERVAL,
            Knowledge::Loading | Knowledge::LastKnown => POLL_INTERVAL,
        };
        wait_for_change(&mut view, pause).await;
    }
}

async fn create_super(node: &Proposing<Admin>, user: &Credentials) {
    let command = Command::ChangeUser {
        name: user.username.clone(),
        change: Change::Initialize(Some(user.password.clone())),
        by_super: true,
    };
    let exists = node
        .routing
        .authorizer
        .users()
        .get(&user.username)
        .is_some();
    let deadline = Instant::now() + REPLY_WITHIN;
    match node.proposer.command(deadline, &command).await {
        Ok(_) if exists => tracing::warn!(
            "the initial user {} exists already, and keeps its password and its type",
            user.username
        ),
        Ok(_) => {
            tracing::info!(target: "audit", user = user.username,
                "audit: created a Super user from the configuration file");
        }
        Err(error) => {
            tracing::warn!(%error, "cannot create the initial user {}; retrying", user.username);
            tokio::time::sleep(REPLY_WITHIN).await;
        }
    }
}

//! Users and their policies.

use quorumlog_protocol::access::password::ALLOW_WEAK;
use quorumlog_protocol::access::wire::{self, AclInfo, UserInfo};
use quorumlog_protocol::body;
use quorumlog_protocol::codes::request as code;
use serde::de::DeserializeOwned;

use crate::{Call, ClientError, RawRequest, RawResponse};

const GET_BROKER_CLUSTER_ACL_CONFIG: i32 = 54;

/// Decodes a body, which is empty if the broker has found nothing.
fn found<T: DeserializeOwned + Default>(response: RawResponse) -> Result<T, ClientError> {
    let response = response.success()?;
    if response.body.is_empty() {
        return Ok(T::default());
    }
    // The parser's message could quote a password.
    response
        .json()
        .map_err(|_| ClientError::malformed("not a list of accounts"))
}

/// Requests a user, if it exists.
pub fn user(name: &str) -> Call<Option<UserInfo>> {
    Call::new(
        RawRequest::new(code::AUTH_GET_USER).with("username", name),
        found,
    )
}

/// Requests all users. RocketMQ always includes their passwords.
pub fn users(with_passwords: bool) -> Call<Vec<UserInfo>> {
    let request = RawRequest::new(code::AUTH_LIST_USER);
    Call::new(
        match with_passwords {
            true => request.with(wire::WITH_PASSWORDS, true),
            false => request,
        },
        found,
    )
}

fn put_user(code: i32, name: &str, user: &UserInfo, allows_weak: bool) -> Call<()> {
    let request = RawRequest::new(code)
        .with("username", name)
        .with(ALLOW_WEAK, allows_weak);
    Call::plain(request.with_body(body::json(user)))
}

/// Creates a user. It succeeds if an identical user exists. `allows_weak` accepts any password.
pub fn create_user(name: &str, user: &UserInfo, allows_weak: bool) -> Call<()> {
    put_user(code::AUTH_CREATE_USER, name, user, allows_weak)
}

/// Changes the fields that `user` has.
pub fn update_user(name: &str, user: &UserInfo, allows_weak: bool) -> Call<()> {
    put_user(code::AUTH_UPDATE_USER, name, user, allows_weak)
}

/// Deletes a user with its policies.
pub fn delete_user(name: &str) -> Call<()> {
    Call::plain(RawRequest::new(code::AUTH_DELETE_USER).with("username", name))
}

/// Requests the policies of a user, if it has any.
pub fn acl(user: &str) -> Call<Option<AclInfo>> {
    Call::new(
        RawRequest::new(code::AUTH_GET_ACL).with("subject", wire::subject(user)),
        found,
    )
}

/// Requests the policies of all users.
pub fn acls() -> Call<Vec<AclInfo>> {
    Call::new(RawRequest::new(code::AUTH_LIST_ACL), found)
}

/// Adds all entries of `acl` in one atomic change.
pub fn update_acl(acl: &AclInfo) -> Call<()> {
    let request = RawRequest::new(code::AUTH_UPDATE_ACL).with("subject", &acl.subject);
    Call::plain(request.with_body(body::json(acl)))
}

/// Deletes all policies of a user.
pub fn delete_acl(user: &str) -> Call<()> {
    Call::plain(RawRequest::new(code::AUTH_DELETE_ACL).with("subject", wire::subject(user)))
}

/// Deletes the entry for `resource` from one policy of a user.
pub fn delete_acl_entry(user: &str, policy: &str, resource: &str) -> Call<()> {
    let request = RawRequest::new(code::AUTH_DELETE_ACL)
        .with("subject", wire::subject(user))
        .with("policyType", policy)
        .with("resource", resource);
    Call::plain(request)
}

/// Requests the content of `plain_acl.yml`, as JSON. Only RocketMQ serves it.
pub fn plain_acl() -> Call<String> {
    Call::new(RawRequest::new(GET_BROKER_CLUSTER_ACL_CONFIG), |reply| {
        Ok(String::from_utf8_lossy(&reply.success()?.body).into_owned())
    })
}

//! The rights of one user at one address.

use std::net::IpAddr;

use super::policy::{Actions, Kind};
use super::users::User;
use crate::names;
use crate::remarks::NO_RIGHT;

/// A user lacks a right. The text follows RocketMQ's.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "User:{user} {NO_RIGHT} to access {resource} from {ip}: the request needs {}",
    actions.names().join(" or ")
)]
pub struct Denied {
    user: String,
    resource: String,
    actions: Actions,
    ip: IpAddr,
}

/// Answers whether a user may perform an action. Each check takes a set of actions, of which the
/// user needs one, and returns [`Denied`] otherwise.
pub struct Grant<'a> {
    /// The user.
    pub user: &'a User,
    /// The address of the user's client.
    pub ip: IpAddr,
    /// The name of this cluster.
    pub cluster: &'a str,
}

#[expect(clippy::missing_errors_doc, reason = "documented on the type")]
impl Grant<'_> {
    fn require(
        &self,
        is_allowed: bool,
        actions: Actions,
        resource: impl FnOnce() -> String,
    ) -> Result<(), Denied> {
        if is_allowed || self.user.is_super {
            return Ok(());
        }
        Err(Denied {
            user: self.user.name.clone(),
            resource: resource(),
            actions,
            ip: self.ip,
        })
    }

    fn one(&self, kind: Kind, name: &str, actions: Actions) -> Result<(), Denied> {
        // Some requests treat an empty name as a wildcard.
        if name.trim().is_empty() {
            return self.all(kind, actions);
        }
        let is_allowed = self.user.policies.allow(kind, name, actions, self.ip);
        self.require(is_allowed, actions, || format!("{kind:?}:{name:.255}"))
    }

    /// Checks an action on the cluster.
    pub fn cluster(&self, actions: Actions) -> Result<(), Denied> {
        self.one(Kind::Cluster, self.cluster, actions)
    }

    /// Checks an action on a consumer group. An empty name means all groups.
    pub fn group(&self, name: &str, actions: Actions) -> Result<(), Denied> {
        self.one(Kind::Group, name, actions)
    }

    /// Checks an action on a topic. An empty name means all topics.
    ///
    /// A retry topic counts as its group, and only its consumers may send to it. A POP retry topic
    /// also counts as the topic whose messages it holds. A system topic that holds the messages of
    /// other topics counts as all topics.
    pub fn topic(&self, name: &str, actions: Actions) -> Result<(), Denied> {
        if let Some((group, topic)) = names::retry_owner(name) {
            // Otherwise a producer with Pub on `*` could forge the retries of any topic.
            let sends = actions.intersects(Actions::PUB);
            self.group(
                group,
                if sends {
                    actions.without(Actions::PUB).or(Actions::SUB)
                } else {
                    actions
                },
            )?;
            // A group can pop its ordinary retry topic, but names nest no deeper than that.
            return match topic {
                Some(topic) if names::pop_retry_origin(topic).is_none() => {
                    self.topic(topic, actions)
                }
                Some(_) => self.all(Kind::Topic, actions),
                None => Ok(()),
            };
        }
        if names::holds_other_topics(name) {
            return self.all(Kind::Topic, actions);
        }
        self.one(Kind::Topic, name, actions)
    }

    /// Checks an action on a stored message of `topic`. The error does not reveal the topic.
    pub fn message(&self, topic: &str, actions: Actions) -> Result<(), Denied> {
        let is_allowed = self.topic(topic, actions).is_ok();
        self.require(is_allowed, actions, || "the topic of this message".into())
    }

    /// Checks an action on every resource of a type.
    pub fn all(&self, kind: Kind, actions: Actions) -> Result<(), Denied> {
        let is_allowed = self.user.policies.allow_all(kind, actions, self.ip);
        self.require(is_allowed, actions, || format!("{kind:?}:*"))
    }

    /// Checks that the user may perform an action on at least one topic. It is the first check of a
    /// request that names a message by its position.
    pub fn some_topic(&self, actions: Actions) -> Result<(), Denied> {
        let is_allowed = self.user.policies.allow_some(Kind::Topic, actions, self.ip);
        self.require(is_allowed, actions, || "any topic".into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::policy::tests::policies;
    use crate::access::secret::Secret;

    #[test]
    fn only_consumers_send_to_a_retry_topic() {
        for (entries, expected) in [
            ("+Group:g=Sub", true),
            ("+*=Pub", false),
            ("+Group:g=Pub -Group:*=Sub", false),
            ("-Group:g=Pub +Group:*=Sub", true),
        ] {
            let user = User {
                name: "shop".into(),
                password: Secret::new("password"),
                is_super: false,
                login: None,
                policies: policies(entries),
            };
            let grant = Grant {
                user: &user,
                ip: [10, 0, 0, 1].into(),
                cluster: "c",
            };
            let checked = grant.topic("%RETRY%g", Actions::PUB);
            assert_eq!(checked.is_ok(), expected, "{entries}");
        }
    }
}

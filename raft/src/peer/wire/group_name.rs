//! The group name that a node uses in handshakes, shared by all of its connections.

use tokio::sync::watch;

use crate::log::supersedes;

/// This node's group name, and the latest generation of that name that a peer has presented. Clones
/// share both.
#[derive(Clone, Debug)]
pub(crate) struct GroupName(watch::Sender<Names>);

#[derive(Debug)]
struct Names {
    own: String,
    latest: String,
}

impl From<&str> for GroupName {
    fn from(name: &str) -> GroupName {
        GroupName(watch::Sender::new(Names {
            own: name.to_string(),
            latest: name.to_string(),
        }))
    }
}

impl GroupName {
    pub(crate) fn get(&self) -> String {
        self.0.borrow().own.clone()
    }

    /// Changes this node's name. Connections that were opened under the previous name are closed.
    pub(crate) fn set(&self, name: String) {
        self.0.send_modify(|names| names.own = name);
    }

    /// Records the name that a peer has presented.
    pub(crate) fn observe(&self, name: &str) {
        self.0.send_if_modified(|names| {
            let is_later = supersedes(name, &names.latest);
            if is_later {
                names.latest = name.to_string();
            }
            is_later
        });
    }

    /// Waits until a peer has presented a later generation, and returns its name.
    pub(crate) async fn superseded(&self) -> String {
        self.wait_for(|names| names.latest != names.own).await;
        self.0.borrow().latest.clone()
    }

    /// Waits until this node's name differs from `name`.
    pub(crate) async fn changed_from(&self, name: &str) {
        self.wait_for(|names| names.own != name).await;
    }

    async fn wait_for(&self, holds: impl FnMut(&Names) -> bool) {
        // Cannot fail: `self` is a sender.
        let _ = self.0.subscribe().wait_for(holds).await.is_ok();
    }
}

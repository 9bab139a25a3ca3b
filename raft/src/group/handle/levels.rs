//! The format level of the group, and the call that raises it.

use crate::group::Group;
use crate::group::membership::level::{LevelError, MemberLevels, Upgrade};
use crate::types::{Level, Levels, WriteKind};

impl Group {
    /// Returns the group's format level at this node's last applied entry.
    pub fn level(&self) -> Level {
        self.inner.applied.borrow().level
    }

    /// Returns the highest format level that this node reads.
    pub fn level_max(&self) -> Level {
        self.inner.config.level_max
    }

    /// Returns the format level that a program must read to open this node's directory. It exceeds
    /// [`Group::level`] if the entry that raised the level is not applied yet, or was truncated.
    pub fn level_required(&self) -> Level {
        self.inner.log.level_required()
    }

    /// Requests the format levels of all members, including this node. Waits for up to 1 s.
    pub async fn member_levels(&self) -> MemberLevels {
        let members = self.inner.view.borrow().members.clone();
        self.upgrade().ask(members).await
    }

    /// Raises the group's format level, and waits until this node has applied the change. Returns
    /// `false` if the level was already at least `to`. The call has no time limit.
    ///
    /// # Errors
    ///
    /// Fails unless this node is the leader, and every member responds and reads the level.
    pub async fn raise_level(&self, to: Level) -> Result<bool, LevelError> {
        let _alone = self.inner.changing_voters.lock().await;
        if self.level() >= to {
            return Ok(false);
        }
        self.inner.gate(WriteKind::State)?;
        self.upgrade().raise(to).await?;
        Ok(true)
    }

    fn upgrade(&self) -> Upgrade<'_> {
        let applied = self.level();
        let max = self.level_max();
        Upgrade {
            node: self.node(),
            own: Levels { applied, max },
            raft: &self.inner.raft,
            links: &self.inner.links,
        }
    }
}

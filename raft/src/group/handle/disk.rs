//! The disk space of this node and of the voters.

use crate::group::Group;
use crate::group::membership::roles;
use crate::types::Role;

impl Group {
    /// Returns the highest disk usage, in percent, that a majority of the data voters reaches.
    /// Meaningful only on the leader.
    pub fn disk_percent(&self) -> u8 {
        let view = self.inner.view.borrow();
        let mut voters = view.voters.clone();
        voters.retain(|voter| !roles::is_witness(*voter, &view, &self.inner.links));
        self.inner.disk_space.percent_of_majority(&voters)
    }

    /// Returns the usage of this node's disk in percent, as last measured.
    pub fn own_disk_percent(&self) -> u8 {
        self.inner.disk_space.percent()
    }

    /// Returns the free space on this node's disk in bytes, as last measured.
    pub fn disk_free(&self) -> u64 {
        self.inner.disk_space.free()
    }

    /// Returns the bytes that can still be written to this node's disk before it refuses messages.
    pub fn disk_available(&self) -> u64 {
        self.inner.disk_space.available()
    }

    /// Returns whether this node's disk counts as full because it has too few free inodes.
    pub fn lacks_inodes(&self) -> bool {
        self.inner.disk_space.lacks_inodes()
    }

    /// Returns whether this node's disk is too full for the entries of a working leader.
    pub fn lacks_space_to_follow(&self) -> bool {
        self.inner.disk_space.shortage().is_some() && self.connectivity().reaches_leader()
    }

    /// Returns whether this data node leads, but cannot commit its first entry because a witness is
    /// full. Its state is then a prefix of the committed log, and may be stale. Cheap.
    pub fn is_blocked_by_witness(&self) -> bool {
        let (term, voters) = {
            let view = self.inner.view.borrow();
            if view.ready || view.role != Role::Leader || self.is_witness() {
                return false;
            }
            (view.term, view.voters.clone())
        };
        let disk_space = &self.inner.disk_space;
        disk_space.blocks_first_commit(&voters, term, self.applied_index())
    }
}

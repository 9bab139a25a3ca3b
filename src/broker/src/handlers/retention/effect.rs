//! The effect of deletions on the free space of this node's disk.
//!
//! A hard link, a file system snapshot or an open handle can keep the space of a deleted segment.
//! Disk usage then stays high, and forced deletion would empty the log for nothing. The total usage
//! cannot show that, because other programs write too. The log therefore measures the free space
//! directly before and after each step of a deletion.
//!
//! If too little space returns, the node has a [`Shortfall`]. Some file systems free space in the
//! background, so a rise of the free space within [`RETURN_WAIT`] still counts. After that time,
//! another deletion is tried if a part of all missing space returns, or after a pause that grows
//! exponentially. Both conditions get harder with each futile deletion, so the attempts cannot
//! drain the log. Only a deletion above the threshold lengthens the pause. A file keeps the
//! shortfall across restarts.

use std::io;
use std::path::Path;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use parking_lot::Mutex;
use quorumlog_client::status::DeletionEffect;
use quorumlog_raft::{NodeId, Position};
use quorumlog_runtime::env::{Files, Freed};
use quorumlog_runtime::sabotage::{self, Sabotage};
use quorumlog_store::{read_file, replace_file};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::limits::other_data_voters;
use crate::handlers::context::Context;

/// The time in which a file system returns the space of a deleted file in the background.
const RETURN_WAIT: Duration = Duration::from_secs(40);
/// At least one part in this many of the deleted bytes must return.
const RETURN_DIVISOR: u64 = 3;
/// The factor by which each futile deletion lengthens the pause before the next attempt.
const PAUSE_FACTOR: u32 = 4;
/// The timeout of a request for another voter's verdict.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(5);
/// The file in the data directory that holds the [`Shortfall`] as JSON.
const FILE: &str = "unfreed";

/// The deletions since the last one that freed its space. Sizes are in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Shortfall {
    /// The number of those deletions that happened above the threshold.
    deletions: u32,
    total: u64,
    latest: u64,
    /// The lowest free space since just before the latest deletion.
    lowest_free: u64,
    /// Whether a part of the total has returned since. The disk may have filled again.
    has_risen: bool,
}

impl Shortfall {
    /// Returns the shortfall after a deletion. `free` is the free space before that deletion.
    fn after(
        earlier: Option<Shortfall>,
        freed: Freed,
        free: u64,
        is_forced: bool,
    ) -> Option<Shortfall> {
        let earlier = earlier.unwrap_or_default();
        (freed.returned < freed.allocated / RETURN_DIVISOR).then_some(Shortfall {
            deletions: earlier.deletions.saturating_add(is_forced.into()),
            total: earlier.total.saturating_add(freed.allocated),
            latest: freed.allocated,
            lowest_free: free,
            has_risen: false,
        })
    }

    /// Returns the shortfall that remains with `free` bytes, at `age` after the latest deletion.
    fn observe(self, free: u64, age: Duration) -> Option<Shortfall> {
        let lowest_free = self.lowest_free.min(free);
        let rise = free - lowest_free;
        let has_returned = age < RETURN_WAIT && rise >= self.latest / RETURN_DIVISOR;
        (!has_returned).then_some(Shortfall {
            lowest_free,
            has_risen: self.has_risen || rise >= self.total / RETURN_DIVISOR,
            ..self
        })
    }

    fn effect(self, age: Duration) -> DeletionEffect {
        let pause = RETURN_WAIT.saturating_mul(PAUSE_FACTOR.saturating_pow(self.deletions));
        if age < RETURN_WAIT {
            DeletionEffect::Awaited
        } else if age >= pause || self.has_risen {
            DeletionEffect::Frees
        } else {
            DeletionEffect::FreesNothing
        }
    }
}

/// The contents of [`FILE`]. They are valid only while the log starts at `first_position`.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Saved {
    first_position: Position,
    shortfall: Shortfall,
}

struct Observations {
    /// The log's totals at the previous observation.
    freed: Freed,
    /// The free bytes at the previous observation.
    free: u64,
    /// The time of the latest deletion, or of the node's start.
    deleted_at: Instant,
    shortfall: Option<Shortfall>,
    /// The start of the log for which [`FILE`] exists.
    saved_for: Option<Position>,
}

/// Observes the deletions of this node.
pub(super) struct EffectWatch(Mutex<Observations>);

impl EffectWatch {
    /// Continues with the saved shortfall, if there is one. Blocks on the file system.
    pub fn load(node: &Context) -> EffectWatch {
        let group = &node.routing.group;
        let bytes = read_file(&*group.env().files, &node.config.dir.join(FILE));
        let saved: Option<Saved> = serde_json::from_slice(&bytes.unwrap_or_default()).ok();
        let valid = saved.filter(|saved| saved.first_position == group.reader().first_position());
        EffectWatch(Mutex::new(Observations {
            freed: Freed::default(),
            free: group.disk_free(),
            deleted_at: Instant::now(),
            shortfall: valid.map(|saved| saved.shortfall),
            saved_for: saved.map(|saved| saved.first_position),
        }))
    }

    /// Includes the latest measurements, and returns the verdict for this node. Does no I/O.
    pub fn verdict(&self, node: &Context) -> DeletionEffect {
        let effect = if is_purged(node) {
            self.observe(node)
        } else {
            DeletionEffect::Awaited
        };
        if is_forced(node) && !sabotage::on(Sabotage::FutileDeletionRepeated) {
            effect
        } else {
            DeletionEffect::Frees
        }
    }

    fn observe(&self, node: &Context) -> DeletionEffect {
        let mut seen = self.0.lock();
        let group = &node.routing.group;
        let (freed, free) = (group.reader().freed(), group.disk_free());
        if freed != seen.freed {
            let latest = freed.since(seen.freed);
            seen.shortfall = Shortfall::after(seen.shortfall, latest, seen.free, is_forced(node));
            seen.deleted_at = Instant::now();
        }
        (seen.freed, seen.free) = (freed, free);
        let age = seen.deleted_at.elapsed();
        let shortfall = seen.shortfall.and_then(|known| known.observe(free, age));
        seen.shortfall = shortfall;
        shortfall.map_or(DeletionEffect::Frees, |known| known.effect(age))
    }

    /// Saves a shortfall that holds back forced deletion, and removes one that has ended.
    pub async fn save(&self, node: &Context) {
        let holds_back = self.verdict(node) != DeletionEffect::Frees && is_purged(node);
        let first_position = node.routing.group.reader().first_position();
        let (shortfall, saved_for) = {
            let seen = self.0.lock();
            (
                seen.shortfall.filter(|known| !known.has_risen),
                seen.saved_for,
            )
        };
        let saved = match shortfall {
            Some(shortfall) if holds_back && saved_for != Some(first_position) => Some(Saved {
                first_position,
                shortfall,
            }),
            None if saved_for.is_some() => None,
            _ => return,
        };
        self.0.lock().saved_for = saved.map(|saved| saved.first_position);
        let files = node.routing.group.env().files.clone();
        let path = node.config.dir.join(FILE);
        if let Ok(Err(error)) = node.blocking(move |_| write(&*files, &path, saved)).await {
            tracing::warn!(%error, "cannot update the file {FILE} in the data directory");
        }
    }

    /// Returns whether a forced deletion can bring the usage of a majority below the threshold.
    /// A connected voter that does not respond may be waiting for its space.
    pub async fn permits_forced_deletion(&self, node: &Context) -> bool {
        let others = other_data_voters(node);
        let voters = others.len() + 1;
        let mut freeing = usize::from(self.verdict(node) == DeletionEffect::Frees);
        let mut verdicts: FuturesUnordered<_> =
            others.iter().map(|voter| frees(node, *voter)).collect();
        while is_futile(voters, freeing) {
            match verdicts.next().await {
                Some(frees) => freeing += usize::from(frees),
                None => return false,
            }
        }
        true
    }
}

fn is_forced(node: &Context) -> bool {
    node.routing.group.own_disk_percent() > node.live().retention.forced_percent
}

/// Returns whether the voters on which a deletion has no effect are a majority. Their usage alone
/// then forces deletions for ever.
fn is_futile(voters: usize, freeing: usize) -> bool {
    voters - freeing > voters / 2
}

/// An absent voter counts as freeing, because its usage counts as 0.
async fn frees(node: &Context, voter: NodeId) -> bool {
    #[derive(Deserialize)]
    struct Reported {
        #[serde(default)]
        deletion_effect: DeletionEffect,
    }
    let routing = &node.routing;
    if routing.group.connectivity().connected_at(voter).is_none() {
        return true;
    }
    let report = routing.report_of::<Reported>(voter, VERDICT_TIMEOUT).await;
    report.is_some_and(|report| report.deletion_effect == DeletionEffect::Frees)
}

/// Returns whether this node has deleted the files of all trimmed segments.
pub(super) fn is_purged(node: &Context) -> bool {
    let reader = node.routing.group.reader();
    let oldest = reader.segment_at(reader.first_position());
    oldest.is_some_and(|(_, end)| end > node.store.trimmed()) && !reader.is_deleting()
}

fn write(files: &dyn Files, path: &Path, saved: Option<Saved>) -> io::Result<()> {
    match saved {
        Some(saved) => replace_file(files, path, &[&serde_json::to_vec(&saved)?]),
        None => files.remove(path),
    }
}

#[cfg(test)]
mod tests {
    use super::DeletionEffect::{Awaited, Frees, FreesNothing};
    use super::*;

    /// Returns the shortfall after deletions of 300 bytes each, with 1,000 bytes free before them.
    fn after(returned: &[u64]) -> Option<Shortfall> {
        returned.iter().fold(None, |earlier, &returned| {
            let freed = Freed {
                allocated: 300,
                returned,
            };
            Shortfall::after(earlier, freed, 1_000, true)
        })
    }

    #[test]
    fn each_futile_deletion_makes_the_next_attempt_harder() {
        // Columns: the bytes that each deletion returned, the free bytes at later seconds, and
        // the verdict at the last of them.
        type Row = (&'static [u64], &'static [(u64, u64)], DeletionEffect);
        let table: [Row; 13] = [
            (&[100], &[(0, 500)], Frees),
            (&[0, 0, 300], &[(0, 500)], Frees),
            (&[99], &[(39, 1_000)], Awaited),
            (&[0], &[(40, 1_099)], FreesNothing),
            // The space returns late, while another program writes.
            (&[0], &[(10, 500), (30, 600), (50, 400)], Frees),
            (&[0, 0, 0], &[(30, 1_100)], Frees),
            // The snapshot is removed, or another program removes a file of its own.
            (&[0, 0, 0], &[(50, 500), (60, 800)], Frees),
            (&[0, 0, 0], &[(50, 500), (60, 799)], FreesNothing),
            // The disk fills again after the snapshot was removed.
            (&[0, 0, 0], &[(50, 1_900), (60, 100)], Frees),
            (&[0], &[(159, 1_000)], FreesNothing),
            (&[0], &[(160, 1_000)], Frees),
            (&[0, 0], &[(639, 1_000)], FreesNothing),
            (&[0; 40], &[(1 << 30, 1_000)], FreesNothing),
        ];
        for (returned, samples, expected) in table {
            let mut shortfall = after(returned);
            let mut effect = Frees;
            for &(seconds, free) in samples {
                let age = Duration::from_secs(seconds);
                shortfall = shortfall.and_then(|known| known.observe(free, age));
                effect = shortfall.map_or(Frees, |known| known.effect(age));
            }
            assert_eq!(effect, expected, "{returned:?} {samples:?}");
        }
    }

    #[test]
    fn futile_deletions_below_the_threshold_cause_no_pause() {
        let freed = Freed {
            allocated: 300,
            returned: 0,
        };
        let after = |earlier, _| Shortfall::after(earlier, freed, 1_000, false);
        let shortfall = (0..8).fold(None, after).unwrap();
        assert_eq!(shortfall.effect(RETURN_WAIT), Frees);
    }

    #[test]
    fn deletion_stops_only_if_it_frees_nothing_on_a_majority() {
        for (voters, freeing, expected) in [
            (1, 0, true),
            (1, 1, false),
            (2, 0, true),
            (2, 1, false),
            (3, 1, true),
            (3, 2, false),
        ] {
            assert_eq!(is_futile(voters, freeing), expected, "{voters} {freeing}");
        }
    }
}

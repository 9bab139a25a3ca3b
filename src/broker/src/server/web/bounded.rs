//! Limits the number of Prometheus series of a counter that is labelled by topic or group.
//!
//! The busiest keys get their own series. The increments of all other keys are added to one
//! overflow series, which never decreases.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// Time without an increment after which a key can lose its own series to a more active key.
const IDLE_AFTER: Duration = Duration::from_secs(600);

/// Selects the keys that get their own series. Each key has `N` counters, and is ranked by the
/// first.
pub(super) struct Bounded<K, const N: usize> {
    named_max: usize,
    known: BTreeMap<K, Known<N>>,
    overflow: [u64; N],
}

struct Known<const N: usize> {
    counts: [u64; N],
    /// The increments of the key's counters since the previous scrape.
    added: [u64; N],
    last_increment: Instant,
    is_named: bool,
}

impl<K: Ord, const N: usize> Bounded<K, N> {
    pub fn new(named_max: usize) -> Self {
        Bounded {
            named_max,
            known: BTreeMap::new(),
            overflow: [0; N],
        }
    }

    /// Takes the current value of every counter, and returns the series to export. The key `None`
    /// marks the overflow series.
    pub fn update(
        &mut self,
        all: impl Iterator<Item = (K, [u64; N])>,
        now: Instant,
    ) -> Vec<(Option<&K>, [u64; N])> {
        let mut before = std::mem::take(&mut self.known);
        let follow = |(key, counts): (K, [u64; N])| {
            let mut known = Known {
                counts,
                added: counts,
                last_increment: now,
                is_named: false,
            };
            if let Some(before) = before.remove(&key) {
                known.is_named = before.is_named;
                // The counters of a recreated topic restart at 0.
                if (0..N).all(|at| counts[at] >= before.counts[at]) {
                    known.added = std::array::from_fn(|at| counts[at] - before.counts[at]);
                }
                if known.added[0] == 0 {
                    known.last_increment = before.last_increment;
                }
            }
            (key, known)
        };
        self.known = all.map(follow).collect();
        let mut ranked: Vec<_> = self.known.values_mut().collect();
        ranked.sort_by_key(|known| {
            let stays = known.is_named && now - known.last_increment < IDLE_AFTER;
            Reverse((stays, known.added[0], known.is_named))
        });
        for (rank, known) in ranked.into_iter().enumerate() {
            known.is_named = rank < self.named_max;
            if !known.is_named {
                self.overflow = std::array::from_fn(|at| self.overflow[at] + known.added[at]);
            }
        }
        let named = self.known.iter().filter(|(_, known)| known.is_named);
        let overflow = (self.overflow[0] > 0).then_some((None, self.overflow));
        named
            .map(|(key, known)| (Some(key), known.counts))
            .chain(overflow)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_keys_keep_their_series_until_idle_and_the_overflow_never_decreases() {
        let (mut bounded, start) = (Bounded::new(1), Instant::now());
        for (minute, all, shown) in [
            (0, &[('a', 1), ('b', 5), ('c', 2)][..], [('b', 5), ('*', 3)]),
            (1, &[('a', 91), ('b', 6), ('c', 2)], [('b', 6), ('*', 93)]),
            (2, &[('a', 2), ('b', 6)], [('b', 6), ('*', 95)]),
            (20, &[('a', 2), ('b', 6)], [('b', 6), ('*', 95)]),
            (21, &[('a', 3), ('b', 6)], [('a', 3), ('*', 95)]),
        ] {
            let all = all.iter().map(|(key, count)| (*key, [*count]));
            let found = bounded.update(all, start + Duration::from_secs(60 * minute));
            let found: Vec<_> = found
                .iter()
                .map(|(key, [count])| (*key.unwrap_or(&'*'), *count))
                .collect();
            assert_eq!(found, shown, "minute {minute}");
        }
    }
}

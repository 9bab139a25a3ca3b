//! Which counters get a series of their own when there are too many. What the others count goes into one sum that never falls.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// A series that has not moved for so long makes room for one that moves.
const IDLE_AFTER: Duration = Duration::from_secs(600);

/// Each key has `N` counters; the first one says how busy it is.
pub(super) struct Bounded<K, const N: usize> {
    named_max: usize,
    known: BTreeMap<K, Known<N>>,
    rest: [u64; N],
}

struct Known<const N: usize> {
    counts: [u64; N],
    /// Since the scrape before.
    added: [u64; N],
    moved: Instant,
    is_named: bool,
}

impl<K: Ord, const N: usize> Bounded<K, N> {
    pub fn new(named_max: usize) -> Self {
        Bounded {
            named_max,
            known: BTreeMap::new(),
            rest: [0; N],
        }
    }

    /// Takes all counters as they are now; gives those to show, and with `None` the rest.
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
                moved: now,
                is_named: false,
            };
            if let Some(before) = before.remove(&key) {
                known.is_named = before.is_named;
                // A topic that was made again counts from 0.
                if (0..N).all(|at| counts[at] >= before.counts[at]) {
                    known.added = std::array::from_fn(|at| counts[at] - before.counts[at]);
                }
                if known.added[0] == 0 {
                    known.moved = before.moved;
                }
            }
            (key, known)
        };
        self.known = all.map(follow).collect();
        let mut ranked: Vec<_> = self.known.values_mut().collect();
        ranked.sort_by_key(|known| {
            let stays = known.is_named && now - known.moved < IDLE_AFTER;
            Reverse((stays, known.added[0], known.is_named))
        });
        for (rank, known) in ranked.into_iter().enumerate() {
            known.is_named = rank < self.named_max;
            if !known.is_named {
                self.rest = std::array::from_fn(|at| self.rest[at] + known.added[at]);
            }
        }
        let named = self.known.iter().filter(|(_, known)| known.is_named);
        let rest = (self.rest[0] > 0).then_some((None, self.rest));
        named
            .map(|(key, known)| (Some(key), known.counts))
            .chain(rest)
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_busiest_are_named_until_they_are_idle_and_the_rest_never_falls() {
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

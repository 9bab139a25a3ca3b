//! The messages in flight of all groups, and the bound on their number.
//!
//! The bound counts messages rather than batches, because a change of the invisible time can put
//! each message in a batch of its own, and must not be rejected.
//!
//! A group may pop while it holds less than twice the free capacity. This is the dynamic threshold
//! of Choudhury and Hahne for shared buffers: as capacity runs out, the largest holder stops first,
//! and always leaves a part for the other groups.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{IN_FLIGHT_MAX, POP_MESSAGES_MAX, Popped};

/// The weight of a queue with messages in flight, in messages. It accounts for the queue's maps.
const QUEUE_WEIGHT: usize = 16;

/// Returns whether a group with the weight `held` may pop from one more queue, while all groups
/// together have the weight `total`.
fn has_room(held: usize, total: usize) -> bool {
    let free = IN_FLIGHT_MAX.saturating_sub(total);
    free >= QUEUE_WEIGHT + POP_MESSAGES_MAX && held < 2 * free
}

fn weight(popped: &Popped) -> usize {
    match popped.len() {
        0 => 0,
        messages => QUEUE_WEIGHT + messages,
    }
}

/// The messages in flight by group, stored topic and queue. No entry is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PopTable {
    groups: BTreeMap<String, Holder>,
    /// The sum of the groups' weights.
    weight: usize,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Holder {
    topics: ByTopic,
    /// The sum of the queues' weights.
    weight: usize,
}

type ByTopic = BTreeMap<String, BTreeMap<i32, Popped>>;

/// The checkpoint encoding omits the weights.
impl Serialize for PopTable {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let groups = self.groups.iter();
        to.collect_map(groups.map(|(group, holder)| (group, &holder.topics)))
    }
}

impl<'de> Deserialize<'de> for PopTable {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<PopTable, D::Error> {
        let mut table = PopTable::default();
        for (group, topics) in BTreeMap::<String, ByTopic>::deserialize(from)? {
            let weight: usize = topics.values().flat_map(BTreeMap::values).map(weight).sum();
            table.weight += weight;
            table.groups.insert(group, Holder { topics, weight });
        }
        Ok(table)
    }
}

impl PopTable {
    /// Panics unless the weights and the sizes of the indexes match the batches.
    pub(crate) fn check_invariants(&self) {
        let mut total = 0;
        for (group, topic, _, popped) in self.iter() {
            let batches = popped.batches.len();
            assert_eq!(popped.by_time.len(), batches, "{group} in {topic}");
            let sizes = [popped.by_attempt.len().max(1), batches, popped.len];
            assert!(sizes.is_sorted(), "attempts, batches, messages: {sizes:?}");
            total += weight(popped);
        }
        let of_groups = self.groups.values().map(|holder| holder.weight).sum();
        assert_eq!([self.weight, of_groups], [total; 2], "wrong POP weights");
    }

    pub(crate) fn get(&self, group: &str, topic: &str, queue: i32) -> Option<&Popped> {
        self.queues(group, topic)?.get(&queue)
    }

    /// Returns the queues of a topic in which a group has messages in flight.
    pub(crate) fn queues(&self, group: &str, topic: &str) -> Option<&BTreeMap<i32, Popped>> {
        self.groups.get(group)?.topics.get(topic)
    }

    /// Iterates over the group, topic, queue id and messages of every entry.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&str, &str, i32, &Popped)> {
        self.groups.iter().flat_map(|(group, holder)| {
            holder.topics.iter().flat_map(move |(topic, queues)| {
                let queues = queues.iter();
                queues.map(move |(id, popped)| (group.as_str(), topic.as_str(), *id, popped))
            })
        })
    }

    /// Returns the weight of one group, or of all groups.
    pub(crate) fn weight_of(&self, group: Option<&str>) -> usize {
        let of_group = |group| self.groups.get(group).map_or(0, |holder| holder.weight);
        group.map_or(self.weight, of_group)
    }

    /// Returns the number of further messages that all groups together may have in flight.
    pub(crate) fn free(&self) -> usize {
        IN_FLIGHT_MAX.saturating_sub(self.weight)
    }

    /// Returns whether `group` may have more messages in flight.
    pub(crate) fn has_room(&self, group: &str) -> bool {
        let held = self.groups.get(group).map_or(0, |holder| holder.weight);
        has_room(held, self.weight)
    }

    /// Iterates over the groups that have messages in flight and may have no more.
    pub(crate) fn full_groups(&self) -> impl Iterator<Item = &str> {
        let groups = self.groups.iter();
        let full = groups.filter(|(_, holder)| !has_room(holder.weight, self.weight));
        full.map(|(group, _)| group.as_str())
    }

    /// Calls `change` with a group's messages in one queue, which may be none.
    pub(crate) fn update<T>(
        &mut self,
        group: &str,
        topic: &str,
        queue: i32,
        change: impl FnOnce(&mut Popped) -> T,
    ) -> T {
        let holder = self.groups.entry(group.to_string()).or_default();
        let queues = holder.topics.entry(topic.to_string()).or_default();
        let popped = queues.entry(queue).or_default();
        let before = weight(popped);
        let outcome = change(popped);
        let after = weight(popped);
        holder.weight = holder.weight - before + after;
        self.weight = self.weight - before + after;
        if popped.is_empty() {
            queues.remove(&queue);
        }
        if queues.is_empty() {
            holder.topics.remove(topic);
        }
        if holder.topics.is_empty() {
            self.groups.remove(group);
        }
        outcome
    }

    /// Calls `change` with each entry whose group and topic `selects` accepts.
    pub(crate) fn update_where(
        &mut self,
        selects: impl Fn(&str, &str) -> bool,
        change: impl Fn(&mut Popped),
    ) {
        let keys = self
            .iter()
            .filter(|(group, topic, ..)| selects(group, topic));
        let keys = keys.map(|(group, topic, id, _)| (group.to_string(), topic.to_string(), id));
        for (group, topic, id) in Vec::from_iter(keys) {
            self.update(&group, &topic, id, &change);
        }
    }

    /// Removes the entries whose group and topic `selects` accepts.
    pub(crate) fn remove_where(&mut self, selects: impl Fn(&str, &str) -> bool) {
        self.update_where(selects, |popped| *popped = Popped::default());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_holder_stops_first_and_the_total_is_bounded() {
        // Columns: the group's weight, the total weight, and whether the group may pop.
        for (held, total, expected) in [
            (0, 0, true),
            (119_999, 119_999, true),
            (120_000, 120_000, false),
            (30_000, 150_000, true),
            (100_000, 130_000, false),
            (0, IN_FLIGHT_MAX - 48, true),
            (0, IN_FLIGHT_MAX - 47, false),
        ] {
            assert_eq!(has_room(held, total), expected, "{held} of {total}");
        }
    }
}

//! The index of the consumer offsets by topic. It is not stored.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

/// The offsets by group, topic and queue.
type Table = BTreeMap<String, BTreeMap<String, BTreeMap<i32, i64>>>;

/// The groups with offsets in each topic. Only its methods add or remove a pair in the table.
#[derive(Default)]
pub(crate) struct OffsetGroups(BTreeMap<String, BTreeSet<String>>);

impl OffsetGroups {
    pub(crate) fn of(table: &Table) -> Self {
        let mut index = Self::default();
        for (group, topics) in table {
            topics.keys().for_each(|topic| index.add(group, topic));
        }
        index
    }

    fn add(&mut self, group: &str, topic: &str) {
        self.0.entry(topic.into()).or_default().insert(group.into());
    }

    pub(crate) fn get(&self, topic: &str) -> Option<&BTreeSet<String>> {
        self.0.get(topic)
    }

    /// Returns a group's offsets in a topic, and creates that pair if it is new.
    pub(crate) fn entry<'a>(
        &mut self,
        table: &'a mut Table,
        group: String,
        topic: String,
    ) -> &'a mut BTreeMap<i32, i64> {
        let topics = table.get(&group);
        if !topics.is_some_and(|topics| topics.contains_key(&topic)) {
            self.add(&group, &topic);
        }
        table.entry(group).or_default().entry(topic).or_default()
    }

    pub(crate) fn remove(&mut self, table: &mut Table, group: &str, topic: &str) {
        if let Entry::Occupied(mut topics) = table.entry(group.into()) {
            topics.get_mut().remove(topic);
            if topics.get().is_empty() {
                topics.remove();
            }
        }
        if let Entry::Occupied(mut groups) = self.0.entry(topic.into()) {
            groups.get_mut().remove(group);
            if groups.get().is_empty() {
                groups.remove();
            }
        }
    }

    pub(crate) fn remove_topic(&mut self, table: &mut Table, topic: &str) {
        for group in self.0.remove(topic).unwrap_or_default() {
            self.remove(table, &group, topic);
        }
    }

    pub(crate) fn remove_group(&mut self, table: &mut Table, group: &str) {
        for topic in table.remove(group).unwrap_or_default().into_keys() {
            self.remove(table, group, &topic);
        }
    }
}

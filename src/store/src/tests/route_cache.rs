//! Tests of the route cache, which serves routes before the log is replayed.

use std::path::Path;

use quorumlog_runtime::env::recorded::Samples;

use super::world::{Node, topic};
use crate::persist::route_cache::RouteCache;
use crate::state::changes;
use crate::*;

fn node_with_everything() -> Node {
    let mut node = Node::with_topics(1 << 20, &["orders"], 4);
    node.command(Command::PutTopic(topic("bills", 1)));
    node.command(Command::PutGroup(SubscriptionGroupConfig::new("g")));
    node.commit_offset("g", "orders", 1, 5);
    node.command(Command::AnnounceNode(NodeInfo {
        node: 1,
        broker_id: 1,
        address: "a:1".to_string(),
        slave_read: true,
        ..NodeInfo::default()
    }));
    node
}

fn write(node: &Node, dir: &Path) {
    let changes = std::mem::take(&mut node.store.shared.write().changes);
    let rows = node.store.shared.read().changed_rows(&changes);
    RouteCache::open(dir).0.unwrap().write(&rows).unwrap();
}

fn cached_topics(dir: &Path) -> Vec<String> {
    let (tables, cached_routes) = RouteCache::open(dir);
    assert!(tables.is_some());
    let topics = cached_routes.topics.into_iter();
    topics.map(|topic| topic.name).collect()
}

#[test]
fn topics_and_nodes_are_cached_across_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let mut node = node_with_everything();
    write(&node, dir.path());
    assert_eq!(cached_topics(dir.path()), ["bills", "orders"]);
    assert_eq!(RouteCache::open(dir.path()).1.nodes, node.store.nodes());
    node.delete_topic("bills");
    write(&node, dir.path());
    assert_eq!(cached_topics(dir.path()), ["orders"]);
}

#[test]
fn a_full_write_replaces_all_rows() {
    let dir = tempfile::tempdir().unwrap();
    write(&node_with_everything(), dir.path());
    let mut other = Node::new(1 << 20);
    other.command(Command::PutTopic(topic("new", 1)));
    other.store.shared.write().changes = changes::Changes::all();
    write(&other, dir.path());
    assert_eq!(cached_topics(dir.path()), ["new"]);
}

#[test]
fn an_unreadable_cache_is_recreated() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("tables"), b"not a directory").unwrap();
    let (tables, cached_routes) = RouteCache::open(dir.path());
    assert!(cached_routes.topics.is_empty());
    // A regular file at the cache's path cannot be removed as a directory, so the node runs without
    // a cache.
    assert!(tables.is_none());
    std::fs::remove_file(dir.path().join("tables")).unwrap();

    write(&node_with_everything(), dir.path());
    for file in std::fs::read_dir(dir.path().join("tables")).unwrap() {
        let path = file.unwrap().path();
        if path.is_file() {
            std::fs::write(path, b"noise").unwrap();
        }
    }
    let (tables, _) = RouteCache::open(dir.path());
    assert!(tables.is_some());
}

#[test]
fn a_cache_that_crashed_the_process_is_recreated() {
    let dir = tempfile::tempdir().unwrap();
    write(&node_with_everything(), dir.path());
    std::fs::write(dir.path().join("tables.busy"), b"").unwrap();
    assert!(cached_topics(dir.path()).is_empty());
    write(&node_with_everything(), dir.path());
    assert_eq!(cached_topics(dir.path()), ["bills", "orders"]);
}

#[test]
fn a_table_that_changed_a_lot_is_written_as_a_whole() {
    let mut rows = changes::Rows::default();
    for number in 0..10_000 {
        rows.add(number);
    }
    assert!(matches!(&rows, changes::Rows::Some(keys) if keys.len() == 10_000));
    rows.add(3);
    assert!(matches!(&rows, changes::Rows::Some(_)));
    rows.add(10_000);
    assert_eq!(rows, changes::Rows::All);
}

#[test]
fn the_rows_of_the_cache_are_frozen() {
    let (dir, node) = (tempfile::tempdir().unwrap(), node_with_everything());
    let rows = node
        .store
        .shared
        .read()
        .changed_rows(&changes::Changes::all());
    let cache = RouteCache::open(dir.path()).0.unwrap();
    cache.write(&rows).unwrap();
    let mut samples = Samples::default();
    for table in ["topics", "nodes"] {
        let tree = cache.database().open_tree(table).unwrap();
        assert!(!tree.is_empty(), "{table}");
        for row in tree.iter() {
            let (key, value) = row.unwrap();
            samples.add(format!("{table} key"), &key);
            samples.add(format!("{table} value"), &value);
        }
    }
    samples.assert_recorded("level-1/route-cache.txt");
}

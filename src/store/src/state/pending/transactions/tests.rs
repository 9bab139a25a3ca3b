use std::cell::Cell;

use super::*;
use crate::format::codec;

/// Returns `count` transactions in two groups and three topics. Transaction `n` starts at time `n`.
fn open(count: i64) -> OpenTransactions {
    let mut open = OpenTransactions::default();
    for id in 0..count {
        open.insert(Half {
            id,
            position: 100 * id as u64,
            offset: id,
            group: format!("group-{}", id % 2).into(),
            owner: (id % 5 == 1).then(|| "ann".into()),
            topic: format!("topic-{}", id % 3).into(),
            stage: Stage {
                checks: 0,
                immune: false,
            },
            since_ms: id,
            checked_by: 0,
            orphaned: false,
        });
    }
    open
}

fn ids(halves: Vec<Half>) -> Vec<i64> {
    halves.iter().map(|half| half.id).collect()
}

#[test]
fn a_search_computes_one_cutoff_per_stage() {
    let mut open = open(10_000);
    open.check(0, 0, 1, 20_000);
    open.check(2, 0, 1, 20_001);
    let cutoffs = Cell::new(0);
    let cutoff = |stage: Stage| {
        cutoffs.set(cutoffs.get() + 1);
        Some(if stage.checks == 0 { 6 } else { 20_001 })
    };
    assert_eq!(
        ids(open.due(TransactionScope::All, 9, cutoff, |_| true)),
        [1, 3, 4, 5, 0]
    );
    assert_eq!(cutoffs.get(), 2);
    assert_eq!(
        ids(open.due(TransactionScope::All, 2, cutoff, |_| true)),
        [1, 3]
    );
    assert_eq!(
        ids(open.due(TransactionScope::Group("group-0"), 9, cutoff, |_| true)),
        [4, 0]
    );
    assert!(
        open.due(TransactionScope::All, 9, |_| None, |_| true)
            .is_empty()
    );
}

#[test]
fn a_deletion_orphans_only_its_own_transactions() {
    let mut open = open(6);
    let orphans = |open: &OpenTransactions| Vec::from_iter(open.ids(TransactionScope::Orphaned));
    open.orphan_topic("group-1");
    assert!(orphans(&open).is_empty());
    open.orphan_topic("topic-0");
    assert_eq!(orphans(&open), [0, 3]);
    open.orphan_group("group-1");
    assert_eq!(orphans(&open), [0, 1, 3, 5]);
}

#[test]
fn a_checkpoint_restores_every_index_and_removal_leaves_nothing() {
    let mut open = open(1_000);
    open.check(1, 0, 7, 5_000);
    open.relocate(1, 2_000);
    open.relocate(2_000, 3_000);
    open.orphan_topic("topic-1");
    let half = open.get(1).unwrap();
    assert_eq!(
        (half.offset, half.position, half.stage.checks),
        (3_000, 100, 1)
    );
    let bytes = codec::encode(&open);
    assert!(bytes.len() < 20 * 1_000, "{} bytes", bytes.len());
    assert_eq!(codec::decode::<OpenTransactions>(&bytes).unwrap(), open);
    for id in 0..1_000 {
        assert_eq!(open.remove(open.offset_of(id)).unwrap().id, id);
    }
    assert_eq!(open, OpenTransactions::default());
}

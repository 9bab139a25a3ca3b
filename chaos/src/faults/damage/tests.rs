//! Tests of the corruption helpers on synthetic files.

use super::*;

/// Creates a segment at position 1000 with entries of 66, 56 and 2056 bytes, in a longer file.
fn example(dir: &Path) -> (Segment, Vec<Entry>) {
    let path = dir.join("segment");
    fs_err::write(&path, vec![7; 32_288]).unwrap();
    let entry = |index, bytes| Entry { index, bytes };
    let entries = [
        entry(40, 16384..16450),
        entry(41, 16450..16506),
        entry(42, 16506..18562),
    ];
    (Segment { path, first: 1000 }, entries.to_vec())
}

#[test]
fn damage_affects_only_the_requested_range() {
    let dir = tempfile::tempdir().unwrap();
    let (segment, _) = example(dir.path());
    let whole = fs_err::read(&segment.path).unwrap();
    let changed = |damage: &dyn Fn() -> Result<()>| {
        damage().unwrap();
        let now = fs_err::read(&segment.path).unwrap();
        let changed: Vec<usize> = (0..whole.len())
            .filter(|at| now[*at] != whole[*at])
            .collect();
        fs_err::write(&segment.path, &whole).unwrap();
        (changed[0], *changed.last().unwrap(), changed.len())
    };
    let path = &segment.path;
    assert_eq!(changed(&|| flip_bit(path, 16445, 3)), (16445, 16445, 1));
    assert_eq!(changed(&|| zero(path, 17288..17298)), (17288, 17297, 10));
    let (first, last, _) = changed(&|| garbage(path, 18562..20288, 1));
    assert!(first >= 18562 && last < 20288);
    truncate(path, 17288).unwrap();
    assert_eq!(fs_err::read(path).unwrap().len(), 17288);
}

#[test]
fn torn_entries_follow_the_last_entry_and_keep_its_checksum() {
    let dir = tempfile::tempdir().unwrap();
    let (segment, entries) = example(dir.path());
    assert_eq!(append_torn(&segment, &entries[0], 2).unwrap(), 16582);
    let torn = read(&segment.path, 16450..16516).unwrap();
    let number = |at: usize| u64::from_le_bytes(torn[at..at + 8].try_into().unwrap());
    assert_eq!((number(32), number(40)), (41, 1066));
    assert!(torn[..32].iter().chain(&torn[48..]).all(|byte| *byte == 7));
}

#[test]
fn every_kind_of_vote_damage_is_applied() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("vote");
    for (how, flipped) in [(VoteDamage::OneSlot, 1), (VoteDamage::BothSlots, 2)] {
        fs_err::write(&path, [1; 8192]).unwrap();
        damage_vote(dir.path(), how).unwrap();
        let now = fs_err::read(&path).unwrap();
        assert_eq!(now.iter().filter(|byte| **byte != 1).count(), flipped);
    }
    damage_vote(dir.path(), VoteDamage::Empty).unwrap();
    assert_eq!(fs_err::read(&path).unwrap(), b"");
    damage_vote(dir.path(), VoteDamage::Missing).unwrap();
    assert!(!path.exists());
}

#[test]
fn directories_are_swapped_and_rolled_back_as_a_whole() {
    let dir = tempfile::tempdir().unwrap();
    let [one, other, older, free] =
        ["one", "other", "older", "free"].map(|name| dir.path().join(name));
    fs_err::create_dir_all(one.join("deep")).unwrap();
    fs_err::create_dir_all(&other).unwrap();
    fs_err::write(one.join("deep").join("a"), vec![5; 100_000]).unwrap();
    fs_err::write(other.join("b"), "b").unwrap();
    copy_dir(&one, &older).unwrap();
    fs_err::write(one.join("deep").join("a"), "newer").unwrap();
    swap_dirs(&one, &other, &free).unwrap();
    let a = other.join("deep").join("a");
    assert_eq!(fs_err::read(one.join("b")).unwrap(), b"b");
    assert_eq!(fs_err::read(&a).unwrap(), b"newer");
    roll_back_dir(&other, &older).unwrap();
    assert_eq!(fs_err::read(&a).unwrap(), vec![5; 100_000]);
    assert!(!other.join("b").exists());
}

//! Tests of the data that survives a crash, a power loss and a failed fsync.

use super::super::{Files, LogFile};
use super::*;

fn file(disk: &FaultyFiles, name: &str) -> Arc<dyn LogFile> {
    disk.open(Path::new(name), true).unwrap()
}

#[test]
fn a_crash_keeps_unsynced_data_and_a_power_loss_may_not() {
    let path = Path::new("/d/f");
    let begins = |disk: &FaultyFiles, bytes: &[u8]| disk.bytes(path).unwrap().starts_with(bytes);
    for seed in 0..50 {
        let disk = FaultyFiles::new(seed);
        let written = file(&disk, "/d/f");
        written.write_all_at(&[b"synced"], 0).unwrap();
        written.sync_data().unwrap();
        disk.sync_dir(Path::new("/d")).unwrap();
        written.write_all_at(&[b"not yet"], 6).unwrap();
        assert_eq!(disk.durable(path, 0, 6).unwrap(), b"synced");
        assert_eq!(disk.durable(path, 0, 13), None);
        disk.crash();
        assert!(
            written.sync_data().is_err(),
            "handles of the crashed process must fail"
        );
        assert!(begins(&disk, b"syncednot yet"));
        disk.power_cycle();
        assert!(begins(&disk, b"synced"));
    }
}

#[test]
fn a_new_file_can_be_lost_without_a_directory_fsync() {
    let lost = (0..50).any(|seed| {
        let disk = FaultyFiles::new(seed);
        file(&disk, "/d/f").sync_data().unwrap();
        disk.power_cycle();
        !disk.exists(Path::new("/d/f")).unwrap()
    });
    assert!(lost);
}

#[test]
fn the_pages_of_a_failed_sync_are_never_written() {
    let disk = FaultyFiles::new(1);
    let written = file(&disk, "/d/f");
    disk.sync_dir(Path::new("/d")).unwrap();
    written.write_all_at(&[b"lost"], 0).unwrap();
    disk.fail_after(Op::Sync, 0);
    assert!(written.sync_data().is_err());
    written.sync_data().unwrap();
    assert_eq!(disk.failed(), 1);
    assert_eq!(disk.bytes(Path::new("/d/f")).unwrap(), b"lost");
    disk.power_cycle();
    assert_eq!(disk.bytes(Path::new("/d/f")).unwrap(), b"");
}

#[test]
fn a_scheduled_power_loss_happens_between_two_operations() {
    let disk = FaultyFiles::new(1);
    let written = file(&disk, "/d/f");
    disk.cut_after(1);
    written.write_all_at(&[b"x"], 0).unwrap();
    assert!(!disk.is_off());
    assert!(written.sync_data().is_err());
    assert!(disk.is_off());
}

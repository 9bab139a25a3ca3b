//! Fuzzes the readers of RocketMQ's files with changes to real stores.
//!
//! The first byte selects a store. Each following group of 8 bytes changes one file. The import
//! must not panic, must not drop a message without a finding, and must succeed if its dry run does.
//! Its report must add up.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use parking_lot::Mutex;
use quorumlog_broker::import::{Findings, Import, ImportError, Report};
use quorumlog_config::Config;
use quorumlog_runtime::env::Env;

const STORES: [(&str, &str); 3] = [
    ("plain-5.5.0-orderly", "n0"),
    ("mixed-4.9.7-orderly", "n0"),
    ("dledger3-5.5.0-killed", "n2"),
];
const CHANGES_MAX: usize = 8;
/// The magic number of a record, without its last byte, which depends on the version.
const MAGIC: [u8; 3] = [0xDA, 0xA3, 0x20];

/// An unpacked store, and the result of importing it unchanged.
struct Store {
    root: PathBuf,
    /// The files of the log, of the consume queues, and of the metadata, with their contents.
    kinds: [Vec<(PathBuf, Vec<u8>)>; 3],
    report: Report,
    findings: Findings,
}

static UNPACKED: LazyLock<Mutex<[Store; 3]>> = LazyLock::new(|| Mutex::new(STORES.map(unpack)));

fn unpack((name, node): (&str, &str)) -> Store {
    let project = Path::new(env!("CARGO_MANIFEST_DIR"));
    // A static is never dropped, so the files are in the build directory.
    let dir = project.join(format!(
        "target/tmp/fuzz-import/{}/{name}",
        std::process::id()
    ));
    std::fs::create_dir_all(&dir).unwrap();
    let (archive, mut tar) = (
        project.join(format!("tests/stores/{name}.tar.gz")),
        Command::new("tar"),
    );
    assert!(
        tar.arg("-xzf")
            .arg(archive)
            .arg(node)
            .current_dir(&dir)
            .status()
            .unwrap()
            .success()
    );
    let root = dir.join(node);
    let dledger = |name| format!("dledger-{node}/{name}");
    let kinds = [
        vec!["commitlog".to_string(), dledger("data")],
        vec!["consumequeue".to_string()],
        vec![
            "config".to_string(),
            dledger("checkpoint"),
            dledger("currterm"),
        ],
    ];
    let kinds = kinds.map(|names| {
        names
            .iter()
            .flat_map(|name| read_all(&root.join(name)))
            .collect()
    });
    let (report, findings) = import(&root, true);
    assert!(
        findings.obstacles.is_empty() && report.messages > 100,
        "{findings:?}"
    );
    Store {
        root,
        kinds,
        report,
        findings,
    }
}

fn read_all(path: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    if let Ok(bytes) = std::fs::read(path) {
        return vec![(path.to_owned(), bytes)];
    }
    let mut paths = Vec::from_iter(
        path.read_dir()
            .into_iter()
            .flatten()
            .map(|entry| entry.unwrap().path()),
    );
    paths.sort();
    paths.iter().flat_map(|path| read_all(path)).collect()
}

fn import(root: &Path, is_dry_run: bool) -> (Report, Findings) {
    let dir = tempfile::tempdir().unwrap();
    let keys = format!(
        "storePathRootDir={}\nbrokerIP1=127.0.0.1\nmappedFileSizeCommitLog=1048576\n\
         cleanFileForciblyEnable=false\ndiskSpaceWarningLevelRatio=100\nfileReservedTime=1000000\n",
        dir.path().display()
    );
    let import = Import {
        dirs: vec![root.to_owned()],
        accepted: vec!["Emptied".to_string()],
        is_dry_run,
        ..Import::default()
    };
    import.run(
        &Config::parse(&keys, "fuzz").unwrap(),
        &Env::real(),
        &mut |_| {},
    )
}

/// Applies one change to a file of the kind `kind`, whose original content is `bytes`.
fn change(path: &Path, bytes: &[u8], kind: usize, [how, high, low, skip, value]: [u8; 5]) {
    let Ok(file) = File::options().read(true).write(true).open(path) else {
        return;
    };
    let number = usize::from(u16::from_be_bytes([high, low]));
    let records = Vec::from_iter(memchr::memmem::find_iter(bytes, &MAGIC).map(|at| at - 4));
    let record = records.get(number % records.len().max(1)).copied();
    let used = bytes.iter().rposition(|byte| *byte != 0).unwrap_or(0) + 1;
    // In a log, the change is near the start of a record, or of the record that follows it.
    let at = match record.filter(|_| kind == 0) {
        Some(start) if how & 0x80 == 0 => start + usize::from(skip),
        Some(start) => start.saturating_sub(skip.into()),
        None => number % used,
    } as u64;
    match how % 16 {
        0 => std::fs::remove_file(path),
        1 => file.set_len(at),
        2 => file.write_all_at(&[0; 64], at),
        3 => file.write_all_at(&[value; 8], at),
        4 => file.write_all_at(&[b'0' + value % 10], at),
        _ => file.write_all_at(&[value], at),
    }
    .unwrap();
    if let Some(start) = record.filter(|_| kind == 0 && how & 0x40 != 0) {
        repair_checksum(&file, bytes, start);
    }
}

/// Makes the checksum of the record at `start` match its changed body.
fn repair_checksum(file: &File, original: &[u8], start: usize) {
    let length = u32::from_be_bytes(original[start + 84..start + 88].try_into().unwrap());
    let mut body = vec![0; length.min(4096) as usize];
    if file.read_exact_at(&mut body, start as u64 + 88).is_ok() {
        let crc = crc32fast::hash(&body) & 0x7fff_ffff;
        file.write_all_at(&crc.to_be_bytes(), start as u64 + 8)
            .unwrap();
    }
}

pub fn run(data: &[u8]) {
    let Some((first, changes)) = data.split_first() else {
        return;
    };
    let stores = UNPACKED.lock();
    let store = &stores[usize::from(*first) % STORES.len()];
    let mut changed = Vec::new();
    for &[kind, high, low, ref rest @ ..] in changes.as_chunks::<8>().0.iter().take(CHANGES_MAX) {
        let kind = [0, 0, 1, 2][usize::from(kind % 4)];
        let files = &store.kinds[kind];
        let (path, bytes) = &files[usize::from(u16::from_be_bytes([high, low])) % files.len()];
        change(path, bytes, kind, *rest);
        changed.push((path, bytes));
    }
    let (report, findings) = import(&store.root, true);
    let is_accepted = findings.obstacles.is_empty();
    // Writing is slow, so most inputs skip it.
    let written = (is_accepted && *first >= 192).then(|| import(&store.root, false).1.obstacles);
    // Retention also deletes the oldest file of the log.
    let has_expired = !store.kinds[0][0].0.exists();
    for (path, bytes) in changed {
        std::fs::write(path, bytes).unwrap();
    }
    // The import fails with this error if its own check of the sums fails.
    let is_bug = |obstacle: &ImportError| matches!(obstacle, ImportError::Failed(_));
    assert!(!findings.obstacles.iter().any(is_bug), "{findings:?}");
    assert!(!is_accepted || report.adds_up(), "{report:?}");
    let is_explained = !is_accepted || has_expired || findings.warnings != store.findings.warnings;
    assert!(
        is_explained || report.messages >= store.report.messages,
        "a silent gap"
    );
    assert!(written.iter().all(Vec::is_empty), "{written:?}");
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    proptest! {
        // PROPTEST_CASES overrides the number.
        #![proptest_config(ProptestConfig {
            cases: std::env::var("PROPTEST_CASES").map_or(40, |text| text.parse().unwrap()),
            rng_seed: proptest::test_runner::RngSeed::Fixed(1),
            failure_persistence: None,
            ..ProptestConfig::default()
        })]

        #[test]
        fn random_changes_pass(data in proptest::collection::vec(any::<u8>(), 9..26)) {
            super::run(&data);
        }
    }
}

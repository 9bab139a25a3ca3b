//! Imports that take long enough to be interrupted and measured.

use std::hash::{BuildHasher, RandomState};
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use super::fixture::{PATIENCE, POLL, Site, quorumlog};
use super::generator::Generator;

const KILLS: usize = 20;
const MEMORY_KIB_MAX: u64 = 200 << 10;

fn generate(mib: u64) -> (Site, u64) {
    let site = Site::empty();
    let mut store = Generator::new(&site, (mib << 18).min(1 << 30));
    let messages = store.fill("Large", mib);
    store.finish();
    (site, messages)
}

/// Runs a command that must fail, and returns its error output.
fn refusal(site: &Site, arguments: &str) -> String {
    let mut command = quorumlog();
    command
        .args(arguments.split(' '))
        .current_dir(site.path(""));
    let mut child = command
        .stdin(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let begun = Instant::now();
    while child.try_wait().unwrap().is_none() && begun.elapsed() < PATIENCE {
        sleep(Duration::from_millis(5));
    }
    child.kill().unwrap();
    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{arguments}: {output:?}");
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
#[ignore]
fn a_killed_import_leaves_nothing_that_can_start() {
    let (site, messages) = generate(8);
    site.append("new.conf", "mappedFileSizeCommitLog=1048576\n");
    let (new, begun) = (site.path("new"), Instant::now());
    assert_eq!(site.import("")["messages"], messages);
    let (duration, mut partial, mut attempts) = (begun.elapsed(), 0, 0);
    std::fs::remove_dir_all(&new).unwrap();
    while partial < KILLS {
        attempts += 1;
        assert!(
            attempts < 20 * KILLS,
            "only {partial} imports were interrupted"
        );
        let mut import = site.command("").stdout(Stdio::null()).spawn().unwrap();
        sleep(duration * (RandomState::new().hash_one(0) % 1000) as u32 / 1000);
        import.kill().unwrap();
        import.wait().unwrap();
        if new.join("unrecovered").exists() {
            partial += 1;
            let error = refusal(&site, "serve --with-parent -c new.conf");
            assert!(error.contains("import was interrupted"), "{error}");
        }
        let has_log = new.join("log").read_dir().into_iter().flatten();
        let has_log = has_log
            .flatten()
            .any(|file| file.path().extension() == Some("seg".as_ref()));
        if new.join("node.id").exists() && has_log {
            // The kill came after the last write.
            let files = quorumlog_chaos::offline::read(&new).unwrap();
            let count = |queue| files.queue("Large", queue, u64::MAX).unwrap().len() as u64;
            assert_eq!((0..8).map(count).sum::<u64>(), messages);
            std::fs::remove_dir_all(&new).unwrap();
        } else {
            assert!(!has_log || new.join("unrecovered").exists());
            refusal(&site, "recover --yes -c new.conf");
        }
    }
    // Each import started over the remains of the previous one, and so does the last.
    assert_eq!(site.import("")["messages"], messages);
    println!("{partial} of {attempts} kills left a partial directory, and none could start");
}

/// `IMPORT_MIB` sets the size of the store, and `TEST_SERVER` selects an optimized build.
#[test]
#[ignore]
fn memory_does_not_grow_with_the_store() {
    let mib = std::env::var("IMPORT_MIB").map_or(256, |text| text.parse().expect("a number"));
    let (site, _) = generate(mib);
    let shell = |script: &str| {
        let (begun, mut command) = (Instant::now(), Command::new("sh"));
        let status = command
            .args(["-ec", script])
            .current_dir(site.path(""))
            .status();
        assert!(status.unwrap().success(), "{script}");
        begun.elapsed().as_secs_f64()
    };
    // Both measurements read the store from the disk.
    let evict = "for file in n0/commitlog/*; do sync $file; \
                 dd if=$file iflag=nocache count=0 status=none; done";
    shell(evict);
    let copy_s = shell("cp -r --reflink=never n0 copy; sync copy/commitlog/*");
    shell(&format!("rm -r copy; {evict}"));
    let (begun, mut peak_kib) = (Instant::now(), 0);
    let mut import = site.command("").stdout(Stdio::null()).spawn().unwrap();
    while import.try_wait().unwrap().is_none() {
        let status =
            procfs::process::Process::new(import.id() as i32).and_then(|process| process.status());
        peak_kib = status
            .ok()
            .and_then(|status| status.vmhwm)
            .unwrap_or(peak_kib);
        sleep(POLL);
    }
    let import_s = begun.elapsed().as_secs_f64();
    assert!(import.wait().unwrap().success());
    println!(
        "{mib} MiB: copied in {copy_s:.1} s, imported in {import_s:.1} s, which is {:.2} of the \
         copy rate, with a peak of {} MiB",
        copy_s / import_s,
        peak_kib >> 10
    );
    assert!((1..=MEMORY_KIB_MAX).contains(&peak_kib), "{peak_kib} KiB");
}

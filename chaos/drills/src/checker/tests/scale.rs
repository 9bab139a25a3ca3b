//! Checks the checker's memory use on a long history. The test needs about 5 GiB of memory.

use crate::checker::{Options, check};
use crate::history::sample::{drain, drained, event, got, send, stored};
use crate::history::{Event, What};

/// Builds a history of acknowledged sends, followed by a final drain of three nodes.
fn long(sends: u64) -> Vec<Event> {
    let mut events = Vec::new();
    let mut log = Vec::new();
    for op in 0..sends {
        let (key, off) = (format!("p{}-{op}", op % 32), op as i64);
        events.push(event(2 * op, op, What::Invoke(send(&key))));
        events.push(event(2 * op + 1, op, stored(off)));
        log.push(got(off, &key));
    }
    for (op, node) in (sends..).zip(["n0", "n1", "n2"]) {
        events.push(event(2 * op, op, What::Invoke(drain(node))));
        events.push(event(2 * op + 1, op, drained(log.clone(), sends as i64)));
    }
    events
}

/// Returns a value from `/proc/self/status`, in MiB.
fn mib(name: &str) -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").expect("Linux");
    let line = status.lines().find_map(|line| line.strip_prefix(name));
    let kib = line.and_then(|line| line.split_whitespace().next());
    kib.and_then(|kib| kib.parse::<u64>().ok()).unwrap_or(0) / 1024
}

#[test]
#[ignore]
fn five_million_events_are_checked_in_bounded_memory() {
    let events = long(2_500_000);
    let (count, before) = (events.len(), mib("VmRSS:"));
    let begun = std::time::Instant::now();
    let report = check(&events, &Options::default());
    let peak = mib("VmHWM:");
    println!(
        "{count} events: {before} MiB for the history, {peak} MiB at most while checking, {:?}",
        begun.elapsed()
    );
    assert!(report.is_green(), "{report}");
    assert_eq!(report.coverage.acknowledged, 2_500_000);
    assert!(peak < 8 * 1024, "{peak} MiB");
}

//! Executes every section of `docs/guides/runbooks.md` under load.
//!
//! Each test takes the commands and keys from the text of its section, so a wrong runbook fails its
//! test. Meanwhile an application sends and consumes through the name server. At the end, every
//! message with `SEND_OK` must be stored and consumed, except those that the runbook declares lost.

mod addresses;
mod disks;
mod document;
mod generations;
mod histories;
mod lost_messages;
mod master_slave;
mod members;
mod recovery;
mod restarts;
mod site;

use std::collections::BTreeSet;
use std::path::Path;

/// The sections that need other programs. `test_address.py` and `test_backup.py` in `tests/ops`
/// execute them.
const IN_PYTEST: [&str; 2] = ["Restore the group address", "Back up with hard links"];

/// Returns the string that follows each `call` in `source`.
fn arguments<'a>(source: &'a str, call: &'a str) -> impl Iterator<Item = String> + 'a {
    let calls = source.split(call).skip(1);
    calls.filter_map(|rest| Some(rest.split_once('"')?.0.to_owned()))
}

#[test]
fn every_runbook_has_a_test() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/integration/runbooks");
    let mut tested = BTreeSet::from(IN_PYTEST.map(String::from));
    for file in std::fs::read_dir(folder).expect("the folder of the tests") {
        let path = file.expect("a file").path();
        if !path.ends_with("mod.rs") {
            let source = std::fs::read_to_string(path).expect("a source file");
            tested.extend(arguments(&source, "Runbook::of(\""));
        }
    }
    let documented = BTreeSet::from_iter(document::titles());
    let differences = Vec::from_iter(documented.symmetric_difference(&tested));
    assert!(
        differences.is_empty(),
        "these sections of docs/guides/runbooks.md have no test, or no longer exist: \
         {differences:?}"
    );
}

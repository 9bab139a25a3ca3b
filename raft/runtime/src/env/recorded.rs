//! Access to the recordings in `tests/formats`, which freeze the released formats.

use std::fmt::{Display, Write};
use std::fs;
use std::path::{Path, PathBuf};

/// The environment variable that lets the tests write missing recordings.
const VARIABLE: &str = "RECORD_FORMATS";

/// Returns the path of a recording, such as `level-1/schema.txt`.
pub fn path(name: &str) -> PathBuf {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/formats")).join(name)
}

/// Returns whether the test must create the recording. An existing file is never replaced.
pub fn is_wanted(name: &str) -> bool {
    std::env::var_os(VARIABLE).is_some() && !path(name).exists()
}

/// Writes a recording if it [is wanted](is_wanted).
///
/// # Panics
///
/// Panics if the file cannot be written.
pub fn offer(name: &str, bytes: &[u8]) {
    if is_wanted(name) {
        let path = path(name);
        fs::create_dir_all(path.parent().expect("a folder")).expect("a writable source tree");
        fs::write(path, bytes).expect("a writable source tree");
    }
}

/// Reads a recording.
///
/// # Panics
///
/// Panics if the file is missing.
pub fn read(name: &str) -> Vec<u8> {
    let read = fs::read(path(name));
    read.unwrap_or_else(|error| panic!("{name}: {error}. See tests/formats/README.md"))
}

/// Named byte strings that this build has encoded.
#[derive(Default)]
pub struct Samples(String);

impl Samples {
    /// Adds a line with the name and the bytes in hexadecimal.
    pub fn add(&mut self, name: impl Display, bytes: &[u8]) {
        let _ = write!(self.0, "{name}:");
        for byte in bytes {
            let _ = write!(self.0, "{byte:02x}");
        }
        self.0.push('\n');
    }

    /// Compares the samples with a recording.
    ///
    /// # Panics
    ///
    /// Panics at the first sample that differs.
    #[track_caller]
    pub fn assert_recorded(&self, name: &str) {
        offer(name, self.0.as_bytes());
        let recorded = String::from_utf8(read(name)).expect("a text file");
        let advice = "a released encoding has changed. See tests/formats/README.md";
        for (now, then) in self.0.lines().zip(recorded.lines()) {
            assert_eq!(now, then, "{name}: {advice}");
        }
        let counts = [&self.0, &recorded].map(|text| text.lines().count());
        assert_eq!(counts[0], counts[1], "{name}: {advice}");
    }
}

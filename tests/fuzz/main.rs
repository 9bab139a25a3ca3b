//! The fuzz targets, and the replay of their corpora.
//!
//! `tests/fuzz/run` links this program with libFuzzer. The variable `FUZZ_TARGET` selects the
//! target. Without libFuzzer, the program runs the target on the files in its arguments.

#![cfg_attr(all(feature = "fuzz", not(test)), no_main)]

mod apply;
mod bodies;
mod frames;
mod grpc;
mod headers;
mod import;
mod input;
mod node;
mod peer;
mod requests;

use std::sync::LazyLock;

type Target = fn(&[u8]);

const TARGETS: [(&str, Target); 8] = [
    ("apply", apply::run),
    ("bodies", bodies::run),
    ("frames", frames::run),
    ("grpc", grpc::run),
    ("headers", headers::run),
    ("import", import::run),
    ("peer", peer::run),
    ("requests", requests::run),
];

static SELECTED: LazyLock<Target> = LazyLock::new(|| {
    let name = std::env::var("FUZZ_TARGET").unwrap_or_default();
    let found = TARGETS.iter().find(|(known, _)| *known == name);
    found.expect("FUZZ_TARGET names a target").1
});

#[cfg(all(feature = "fuzz", not(test)))]
libfuzzer_sys::fuzz_target!(|data: &[u8]| SELECTED(data));

/// Makes a panic in any task end the process, as libFuzzer does.
#[cfg(any(not(feature = "fuzz"), test))]
fn exit_on_panic() {
    std::panic::set_hook(Box::new(|panic| {
        // The test harness would capture `eprintln!`, and lose the text at the exit.
        let text = format!("{:?} {panic}\n", std::thread::current().name());
        let _ = std::io::Write::write_all(&mut std::io::stderr(), text.as_bytes());
        std::process::exit(101);
    }));
}

#[cfg(any(not(feature = "fuzz"), test))]
fn main() -> std::io::Result<()> {
    exit_on_panic();
    for file in std::env::args().skip(1) {
        SELECTED(&std::fs::read(file)?);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::engine::general_purpose::STANDARD;

    /// Runs every `step`-th input of each corpus, and all inputs that once were findings.
    fn replay(step: usize) {
        super::exit_on_panic();
        let lines = |name: &str| {
            let path = format!(
                "{}/tests/fuzz/corpus/{name}.txt",
                env!("CARGO_MANIFEST_DIR")
            );
            std::fs::read_to_string(path).unwrap()
        };
        let findings = lines("findings");
        std::thread::scope(|scope| {
            for (name, target) in super::TARGETS {
                let (corpus, findings) = (lines(name), &findings);
                assert!(corpus.lines().count() > 10, "{name} has no corpus");
                let replay = move || {
                    let own = findings.lines().filter_map(|line| line.strip_prefix(name));
                    for input in corpus.lines().step_by(step).chain(own) {
                        target(&STANDARD.decode(input.trim()).unwrap());
                    }
                };
                let thread = std::thread::Builder::new().name(name.into());
                thread.spawn_scoped(scope, replay).unwrap();
            }
        });
    }

    #[test]
    fn a_sample_of_each_corpus_passes() {
        replay(50);
    }

    #[test]
    #[ignore]
    fn each_corpus_passes() {
        replay(1);
    }
}

//! Generations of a log, which are part of the group name in `node.id`.
//!
//! A recovery may discard committed entries, so it starts a new generation that must never exchange
//! entries with an earlier one. The recovery appends `.recovered-` and its time to the group name.
//! Entries are tagged with the base name, so the log does not have to be rewritten.
//!
//! A rehearsal appends `.recovered-rehearsal-` and its time instead. That suffix is no generation,
//! so the name neither supersedes another name nor is superseded.

const SEPARATOR: &str = ".recovered-";
const REHEARSAL: &str = ".recovered-rehearsal-";

/// Returns the base name and the generation, which is 0 if the log was never recovered.
fn split(name: &str) -> (&str, u64) {
    let parts = name.rsplit_once(SEPARATOR);
    let parsed = parts.and_then(|(base, generation)| Some((base, generation.parse().ok()?)));
    parsed.unwrap_or((name, 0))
}

/// Returns a group name without its generation, or without the suffix of a rehearsal.
pub fn base_name(name: &str) -> &str {
    let rehearsed = name.rsplit_once(REHEARSAL);
    rehearsed.map_or_else(|| split(name).0, |(base, _)| base)
}

/// Returns whether `name` is the group name of a rehearsal.
pub fn is_rehearsal(name: &str) -> bool {
    name.contains(REHEARSAL)
}

/// Returns the name of a rehearsal that starts from the group `name` at `wall_ms`.
pub(crate) fn rehearsal_name(name: &str, wall_ms: i64) -> String {
    format!("{}{REHEARSAL}{wall_ms}", base_name(name))
}

/// Returns whether the group name `name` denotes a later generation of the same log as `other`.
pub fn supersedes(name: &str, other: &str) -> bool {
    let (name, other) = (split(name), split(other));
    name.0 == other.0 && name.1 > other.1
}

/// Returns the name of the generation that a recovery at `wall_ms` starts. It supersedes `name`
/// with any clock. A rehearsal stays a rehearsal, so that its data never replaces the original.
pub(crate) fn next_name(name: &str, wall_ms: i64) -> String {
    if is_rehearsal(name) {
        return rehearsal_name(name, wall_ms);
    }
    let (base, generation) = split(name);
    let by_clock = u64::try_from(wall_ms).unwrap_or(0);
    let next = generation.saturating_add(1).max(by_clock);
    format!("{base}{SEPARATOR}{next}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rehearsal_is_no_generation() {
        let rehearsal = rehearsal_name("g.recovered-5", 70);
        for name in [next_name(&rehearsal, 80), rehearsal] {
            assert!(is_rehearsal(&name));
            assert_eq!(base_name(&name), "g");
            assert_eq!(split(&name), (name.as_str(), 0));
            for other in ["g", "g.recovered-5", "g.recovered-99"] {
                assert!(!supersedes(&name, other) && !supersedes(other, &name));
            }
        }
    }

    #[test]
    fn each_recovery_supersedes_the_name_that_it_started_from() {
        for (name, wall_ms, next) in [
            ("g", 70, "g.recovered-70"),
            ("g", -5, "g.recovered-1"),
            ("a.17.recovered-70", 90, "a.17.recovered-90"),
            ("g.recovered-70", 30, "g.recovered-71"),
            ("g.recovered-x", 30, "g.recovered-x.recovered-30"),
        ] {
            assert_eq!(next_name(name, wall_ms), next);
            assert_eq!(base_name(next), base_name(name));
            assert!(supersedes(next, name) && !supersedes(name, next), "{next}");
            assert!(!supersedes(next, next) && !supersedes(next, "h"), "{next}");
        }
    }
}

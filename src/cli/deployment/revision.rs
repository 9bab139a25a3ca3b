//! The field `revision` of the description, which detects an outdated copy.
//!
//! The values alone cannot tell an outdated copy from an intended return to earlier values. Each run
//! therefore writes its revision into `cluster.yaml`, and then onto the hosts. An edit keeps that
//! line, so the line names the last description that the editor has seen.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::error::FolderError;

const KEY: &str = "revision:";

/// A description that a run has begun to apply. It displays as `NUMBER-DIGEST`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, Serialize)]
#[serde(try_from = "String", into = "String")]
pub(super) struct Revision {
    /// Grows by one with each change of the digest.
    pub number: u32,
    /// The checksum of the description, its base files, its secrets and the version of its package.
    pub digest: u32,
}

impl Revision {
    /// Returns the revision in the text of a description. A later version may have written it.
    pub fn of_text(text: &str) -> Option<Revision> {
        #[derive(Deserialize)]
        struct Known {
            revision: Revision,
        }
        Some(serde_norway::from_str::<Known>(text).ok()?.revision)
    }

    /// Returns the text of a description with this revision. The comments stay.
    pub fn write_into(self, text: &str) -> Result<String, FolderError> {
        let mut lines: Vec<_> = text.lines().filter(|line| !line.starts_with(KEY)).collect();
        let is_preamble =
            |line: &&&str| line.trim().is_empty() || line.starts_with(['#', '-', '%']);
        let line = format!("{KEY} {self}");
        lines.insert(lines.iter().take_while(is_preamble).count(), &line);
        let text = lines.join("\n") + "\n";
        let is_valid = Revision::of_text(&text) == Some(self);
        is_valid
            .then_some(text)
            .ok_or(FolderError::NoRoomForRevision)
    }
}

/// Returns the revision of a description with `digest`, whose field has the value `seen`.
///
/// # Errors
///
/// Returns the latest of the revisions on the hosts, if the description has not seen it.
pub(super) fn next(
    seen: Option<Revision>,
    digest: u32,
    on_hosts: &[Revision],
) -> Result<Revision, Revision> {
    // Two revisions have one number if a run has ended before it had reached most hosts.
    let count = |revision| on_hosts.iter().filter(|other| **other == revision).count();
    let known = on_hosts.iter().copied().chain(seen);
    match known.max_by_key(|revision| (revision.number, count(*revision))) {
        None => Ok(Revision { number: 1, digest }),
        Some(latest) if latest.digest == digest => Ok(latest),
        Some(latest) if seen == Some(latest) => Ok(Revision {
            number: latest.number.saturating_add(1),
            digest,
        }),
        Some(latest) => Err(latest),
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}-{:08x}", self.number, self.digest)
    }
}

impl From<Revision> for String {
    fn from(revision: Revision) -> String {
        revision.to_string()
    }
}

impl TryFrom<String> for Revision {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Revision, Self::Error> {
        let parse = || {
            let (number, digest) = text.split_once('-')?;
            Some(Revision {
                number: number.parse().ok()?,
                digest: u32::from_str_radix(digest, 16).ok()?,
            })
        };
        parse().ok_or("revision is invalid. Delete its line, and the next run names the right one")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn revisions(words: &str) -> Vec<Revision> {
        let parse = |word: &str| Revision::try_from(word.to_string()).unwrap();
        words.split_whitespace().map(parse).collect()
    }

    #[test]
    fn a_change_must_follow_the_latest_revision() {
        for (seen, digest, on_hosts, expected) in [
            ("", 0xa, "", Ok("1-a")),
            ("1-a", 0xa, "1-a 1-a", Ok("1-a")),
            ("1-a", 0xb, "1-a 1-a", Ok("2-b")),
            ("1-a", 0xa, "2-b 1-a 1-a", Err("2-b")),
            ("1-a", 0xc, "2-b 2-b", Err("2-b")),
            ("", 0xa, "2-b", Err("2-b")),
            // The edit was shared before its run.
            ("1-a", 0xb, "2-b 2-b", Ok("2-b")),
            ("2-b", 0xa, "2-b 2-b", Ok("3-a")),
            // The machines are new, or the earlier run has reached none.
            ("2-b", 0xb, "", Ok("2-b")),
            ("2-b", 0xc, "1-a", Ok("3-c")),
            ("2-b", 0xb, "2-c", Err("2-c")),
            ("2-b", 0xb, "2-c 2-c 2-b", Err("2-c")),
        ] {
            let found = next(revisions(seen).pop(), digest, &revisions(on_hosts));
            let one = |word| revisions(word)[0];
            assert_eq!(found, expected.map(one).map_err(one), "{seen} {on_hosts}");
        }
    }

    #[test]
    fn the_line_keeps_the_rest_of_the_file() {
        let revision = revisions("7-1e5")[0];
        for (text, expected) in [
            ("groups: []", Some("@groups: []\n")),
            (
                "# a\n---\ngroups: [] # b\n",
                Some("# a\n---\n@groups: [] # b\n"),
            ),
            ("groups: []\nrevision: 1-a\n", Some("@groups: []\n")),
            ("{groups: []}", None),
        ] {
            let expected = expected.map(|text| text.replace('@', "revision: 7-000001e5\n"));
            assert_eq!(revision.write_into(text).ok(), expected);
        }
    }
}

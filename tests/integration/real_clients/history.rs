//! Checks the result of each send request against the contents of the queues. Keys are ignored: two
//! requests with the same message count as two messages.

use std::collections::{BTreeMap, BTreeSet};

/// Location of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    pub queue: i32,
    pub offset: i64,
    /// Position in the commit log, as encoded in an offset message ID.
    pub position: i64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Ok(Place),
    Refused,
    /// The message may be stored, at most once.
    Unknown,
}

#[derive(Clone, Debug)]
pub struct Request {
    pub body: String,
    pub told: Outcome,
}

/// Returns all inconsistencies. `queues` holds the body of every message that consumers can read.
pub fn faults(requests: &[Request], queues: &BTreeMap<Place, String>) -> Vec<String> {
    let mut faults = Vec::new();
    let mut taken = BTreeSet::new();
    // Maximum number of stored messages with each body.
    let mut allowed: BTreeMap<&str, usize> = BTreeMap::new();
    for Request { body, told } in requests {
        if *told != Outcome::Refused {
            *allowed.entry(body).or_default() += 1;
        }
        let Outcome::Ok(place) = told else { continue };
        match queues.get(place) {
            None => faults.push(format!("{body:?} is not at {place:?}")),
            Some(other) if other != body => {
                faults.push(format!("{body:?} is not at {place:?}, but {other:?}"));
            }
            Some(_) if !taken.insert(place) => {
                faults.push(format!(
                    "{place:?} was returned for two requests of {body:?}"
                ));
            }
            Some(_) => {}
        }
    }
    let mut stored: BTreeMap<&str, usize> = BTreeMap::new();
    for body in queues.values() {
        *stored.entry(body).or_default() += 1;
    }
    for (body, count) in stored {
        let allowed = allowed.get(body).copied().unwrap_or_default();
        if count > allowed {
            faults.push(format!(
                "{body:?} is stored {count} times by {allowed} requests that were not refused"
            ));
        }
    }
    faults
}

#[cfg(test)]
mod tests {
    use super::*;

    fn place(offset: i64) -> Place {
        Place {
            queue: 1,
            offset,
            position: 100 * offset,
        }
    }

    #[test]
    fn each_kind_of_inconsistency_is_found() {
        let ok = |offset| Outcome::Ok(place(offset));
        let elsewhere = Place {
            position: 7,
            ..place(0)
        };
        let (refused, unknown) = (Outcome::Refused, Outcome::Unknown);
        // Requests, the bodies in the queue, and part of the expected fault's text.
        type Case<'a> = (&'a [(&'a str, Outcome)], &'a [&'a str], Option<&'a str>);
        let cases: [Case; 11] = [
            (&[("a", ok(0)), ("a", ok(1))], &["a", "a"], None),
            (&[("a", unknown), ("b", refused)], &[], None),
            (&[("a", unknown), ("a", refused)], &["a"], None),
            (&[("a", ok(0)), ("b", ok(0))], &["a"], Some("but \"a\"")),
            (&[("a", ok(0)), ("a", ok(0))], &["a"], Some("two requests")),
            (&[("a", ok(0))], &[], Some("is not at")),
            (&[("a", Outcome::Ok(elsewhere))], &["a"], Some("is not at")),
            (&[("a", refused)], &["a"], Some("by 0 requests")),
            (
                &[("a", ok(0)), ("a", refused)],
                &["a", "a"],
                Some("stored 2 times"),
            ),
            (&[("a", unknown)], &["a", "a"], Some("stored 2 times")),
            (&[], &["a"], Some("by 0 requests")),
        ];
        for (requests, queue, fault) in cases {
            let asked = requests.iter().map(|(body, told)| Request {
                body: body.to_string(),
                told: *told,
            });
            let bodies = queue.iter().map(|body| body.to_string());
            let queue = (0..).map(place).zip(bodies).collect();
            let found = faults(&asked.collect::<Vec<_>>(), &queue);
            assert_eq!(
                found.len(),
                usize::from(fault.is_some()),
                "{requests:?}: {found:?}"
            );
            assert!(
                fault.is_none_or(|word| found[0].contains(word)),
                "{found:?}"
            );
        }
    }
}

//! The order of the offsets that pulls carry (I-44).
//!
//! Each pull carries a new offset, so the stored offset identifies its pull. The consumer sends one
//! request at a time.

use std::collections::BTreeMap;

use quorumlog_store::Store;

use super::objects::{PULLING, TOPIC};
use crate::check::counts::Counters;
use crate::check::verdict::{Verdict, violated};

const ORDER: &str = "I-44 the offset in a pull never undoes a later change";
pub(super) const QUEUE: i32 = 1;
/// Commits use the offsets below this value, so that some of them repeat the stored offset.
pub(super) const FIRST_PULLED: i64 = 2;

#[derive(Default)]
pub(super) struct Pulls {
    /// The pulls that have a response, by their offsets.
    pub answered: BTreeMap<i64, AnsweredPull>,
    stored: Option<i64>,
}

pub(super) struct AnsweredPull {
    pub connection: usize,
    /// The kind of the first later request that has taken effect.
    pub superseded_by: Option<&'static str>,
}

impl Pulls {
    /// Checks the committed offset.
    pub fn observe(&mut self, store: &Store, counts: &mut Counters) -> Verdict {
        let stored = store.consumer_offset(PULLING, TOPIC, QUEUE);
        let Some((&offset, pull)) = stored.and_then(|offset| self.answered.get_key_value(&offset))
        else {
            return Ok(());
        };
        if let Some(later) = pull.superseded_by {
            let evidence = format!("the pulled offset {offset} is stored behind a later {later}");
            return violated(ORDER, evidence);
        }
        if self.stored.replace(offset) != stored {
            counts.add("pull_offsets_stored");
            let connection = pull.connection;
            let earlier = self.answered.range_mut(..offset);
            for (_, pull) in earlier.filter(|(_, pull)| pull.connection == connection) {
                pull.superseded_by.get_or_insert("pull");
            }
        }
        Ok(())
    }
}

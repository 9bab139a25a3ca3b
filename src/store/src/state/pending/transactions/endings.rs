//! The outcomes of the transactions that ended last. They answer a repeated or late request.

use quorumlog_protocol::names::{DELETED_BEFORE_DELIVERY, TRANSACTION_GIVEN_UP_TOPIC};
use roaring::RoaringTreemap;
use serde::{Deserialize, Serialize};

/// The least number of outcomes that are kept. Each takes between one bit and two bytes.
const GENERATION: u32 = 250_000;

/// The final outcome of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The message was stored in its topic.
    Committed,
    /// The message was discarded.
    RolledBack,
    /// The message was moved to [`TRANSACTION_GIVEN_UP_TOPIC`].
    Abandoned,
    /// The topic was gone at the commit, so the message was moved to [`DELETED_BEFORE_DELIVERY`].
    Undeliverable,
}

impl Ending {
    const ALL: [Ending; 4] = [
        Self::Committed,
        Self::RolledBack,
        Self::Abandoned,
        Self::Undeliverable,
    ];

    /// Returns the outcome of a transaction whose message was delivered to `topic`.
    pub(crate) fn of_delivery(topic: &str) -> Ending {
        match topic {
            TRANSACTION_GIVEN_UP_TOPIC => Ending::Abandoned,
            DELETED_BEFORE_DELIVERY => Ending::Undeliverable,
            _ => Ending::Committed,
        }
    }
}

/// Two generations of transaction ids, each with one bitmap for every [`Ending`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Endings {
    current: [RoaringTreemap; 4],
    previous: [RoaringTreemap; 4],
    /// The number of ids in `current`.
    count: u32,
}

impl Endings {
    pub(crate) fn insert(&mut self, id: i64, ending: Ending) {
        if self.count >= GENERATION {
            (self.previous, self.count) = (std::mem::take(&mut self.current), 0);
        }
        self.current[ending as usize].insert(id as u64);
        self.count += 1;
    }

    pub(crate) fn get(&self, id: i64) -> Option<Ending> {
        Ending::ALL.into_iter().find(|&ending| {
            self.current[ending as usize].contains(id as u64)
                || self.previous[ending as usize].contains(id as u64)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::codec;

    #[test]
    fn the_latest_outcomes_are_kept_in_bounded_space() {
        let mut endings = Endings::default();
        for id in 1..1_000_000 {
            endings.insert(id, Ending::ALL[id as usize % 4]);
        }
        endings.insert(0, Ending::Abandoned);
        let bytes = codec::encode(&endings);
        assert!(bytes.len() < 350_000, "{} bytes", bytes.len());
        let endings: Endings = codec::decode(&bytes).unwrap();
        assert_eq!(
            [0, 1, 750_000].map(|id| endings.get(id)),
            [Some(Ending::Abandoned), None, Some(Ending::Committed)]
        );
    }
}

//! What a scenario requires of a span of its history; the figures are `measure`'s.

use super::Run;
use crate::measure::{sends, term_growth};
use crate::scenario::error::Result;

impl Run {
    /// New terms since a moment.
    pub fn terms_since(&self, from: u64) -> Result<u64> {
        Ok(term_growth(&self.events()?, from, u64::MAX))
    }

    /// Requires that no term passed since a moment.
    pub fn require_same_term(&mut self, from: u64, what: &str) -> Result {
        let growth = self.terms_since(from)?;
        self.require(growth == 0, || format!("{what} cost {growth} terms"));
        Ok(())
    }

    /// Requires that a node leads still, or again.
    pub async fn require_leader(&mut self, leader: usize) -> Result {
        let now = self.cluster.leader().await?;
        self.require(now == leader, || {
            format!("leadership moved from n{leader} to n{now}")
        });
        Ok(())
    }

    /// Requires that every send to another node than `victim` was acknowledged since a moment.
    pub fn require_only_its_sends_failed(&mut self, victim: usize, from: u64) -> Result {
        let name = format!("n{victim}");
        let events = self.events()?;
        let sends = sends(&events, from, u64::MAX);
        let mut failed = sends
            .iter()
            .filter(|sent| *sent.to != *name && !sent.is_acknowledged());
        if let Some(first) = failed.next() {
            let more = failed.count();
            self.require(false, || {
                format!("a send failed that was not {name}'s, and {more} more: {first:?}")
            });
        }
        Ok(())
    }
}

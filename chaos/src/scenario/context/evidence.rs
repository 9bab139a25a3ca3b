//! Assertions on an interval of a running scenario's history.

use quorumlog_drills::measure::{sends, term_growth};

use super::Run;
use crate::scenario::error::Result;

impl Run {
    /// Returns the number of new terms since the history time `from`.
    pub fn terms_since(&self, from: u64) -> Result<u64> {
        Ok(term_growth(&self.events()?, from, u64::MAX))
    }

    /// Requires that no new term began since the history time `from`.
    pub fn require_same_term(&mut self, from: u64, what: &str) -> Result {
        let growth = self.terms_since(from)?;
        self.require(growth == 0, || format!("{what} cost {growth} terms"));
        Ok(())
    }

    /// Requires that node `leader` is the current leader.
    pub async fn require_leader(&mut self, leader: usize) -> Result {
        let now = self.cluster.leader().await?;
        self.require(now == leader, || {
            format!("leadership moved from n{leader} to n{now}")
        });
        Ok(())
    }

    /// Requires that all sends to nodes other than `victim` since the time `from` were
    /// acknowledged.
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
                format!(
                    "a send to a node other than {name} failed, and so did {more} more: \
                    {first:?}"
                )
            });
        }
        Ok(())
    }
}

//! The parts of a run that all worlds share: stepping, waiting, phases and the outcome.

use crate::check::counts::Counters;
use crate::check::verdict::{Verdict, Violation, require};
use crate::host::scheduler::Scheduler;

/// Result of a run.
#[derive(Clone, Debug)]
pub struct Outcome<C = Counters> {
    /// The first violated invariant, or `None` if the run passed.
    pub violation: Option<Violation>,
    /// Coverage counters of the run.
    pub counts: C,
}

/// The phases of a run whose clients set the group up, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Phase {
    /// The clients create the topics and the groups.
    Setup,
    /// The clients work, and faults occur.
    Faults,
    /// All faults have ended. The clients complete their work.
    Drain,
    /// The clients have made their final checks.
    Done,
}

/// A world that advances in steps. All methods stop at the first violation.
pub(crate) trait Driver {
    /// Returns the simulated time in milliseconds.
    fn now_ms(&self) -> u64;

    /// Applies the due events, runs every process for one step, and checks the outcome.
    fn step(&mut self) -> Verdict;

    /// Steps until the time is at least `until_ms`.
    fn step_to(&mut self, until_ms: u64) -> Verdict {
        while self.now_ms() < until_ms {
            self.step()?;
        }
        Ok(())
    }

    /// Steps for at least `ms` milliseconds.
    fn wait(&mut self, ms: u64) -> Verdict {
        self.step_to(self.now_ms() + ms)
    }

    /// Runs a client's `requests` as a process of the world's `scheduler`, and steps until they
    /// have ended.
    fn run_client<T: 'static>(
        &mut self,
        scheduler: fn(&mut Self) -> &mut Scheduler,
        requests: impl Future<Output = T> + 'static,
    ) -> Result<T, Violation> {
        let (process, result) = scheduler(self).spawn_with_output(requests);
        loop {
            self.step()?;
            if let Some(result) = result.take() {
                scheduler(self).kill(process);
                return Ok(result);
            }
        }
    }

    /// Steps until `check` passes. Returns its violation if it still fails after `within_ms`.
    fn eventually(&mut self, within_ms: u64, check: impl Fn(&Self) -> Verdict) -> Verdict {
        let deadline_ms = self.now_ms() + within_ms;
        while self.now_ms() <= deadline_ms {
            if check(self).is_ok() {
                return Ok(());
            }
            self.step()?;
        }
        check(self)
    }

    /// Steps until the clients, whose phase `current` returns, have reached `phase`.
    fn reach(&mut self, phase: Phase, within_ms: u64, current: fn(&Self) -> Phase) -> Verdict {
        const SERVES: &str = "I-20 the group serves requests without faults";
        let evidence = format!("the clients have not reached the phase {phase:?}");
        self.eventually(within_ms, |world| {
            require(current(world) >= phase, SERVES, &evidence)
        })
    }
}

//! Scenarios that kill, pause, stop or starve node processes, or change their clocks.

pub mod clock;
pub mod graceful;
pub mod kill;
pub mod pause;
pub mod starve;
pub mod syscall;
pub mod upgrade;

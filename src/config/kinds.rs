//! The keys of transactions, timer messages and POP, with RocketMQ's defaults.

use std::time::Duration;

use super::ConfigError;
use super::read::Source;
use crate::protocol::pop::{Mode, RequestMode};

const DAY_MS: u64 = 86_400_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionConfig {
    /// `rejectTransactionMessage`.
    pub reject: bool,
    /// `transactionTimeOut`: until the first check.
    pub timeout: Duration,
    /// `transactionCheckInterval`: between two checks.
    pub check_interval: Duration,
    /// `transactionCheckMax`.
    pub checks_max: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TimerConfig {
    /// `timerWheelEnable`.
    pub enabled: bool,
    /// `timerMaxDelaySec`.
    pub delay_max_ms: i64,
    /// `recallMessageEnable`.
    pub recall: bool,
}

pub(super) fn transactions(source: &Source<'_>) -> Result<TransactionConfig, ConfigError> {
    Ok(TransactionConfig {
        reject: source.flag("rejectTransactionMessage", false)?,
        timeout: source.millis("transactionTimeOut", 0, DAY_MS, 6_000)?,
        check_interval: source.millis("transactionCheckInterval", 1, DAY_MS, 30_000)?,
        checks_max: source
            .number("transactionCheckMax", 0, i32::MAX as u64)?
            .unwrap_or(15) as u32,
    })
}

pub(super) fn timers(source: &Source<'_>) -> Result<TimerConfig, ConfigError> {
    let seconds = source.number("timerMaxDelaySec", 1, i32::MAX as u64)?;
    Ok(TimerConfig {
        enabled: source.flag("timerWheelEnable", true)?,
        delay_max_ms: seconds.map_or(3 * DAY_MS, |seconds| seconds * 1000) as i64,
        recall: source.flag("recallMessageEnable", false)?,
    })
}

pub(super) fn request_mode(source: &Source<'_>) -> Result<RequestMode, ConfigError> {
    const MODE: &str = "defaultMessageRequestMode";
    const SHARE: &str = "defaultPopShareQueueNum";
    let mode = match source.value(MODE) {
        None | Some("PULL") => Mode::Pull,
        Some("POP") => Mode::Pop,
        Some(other) => {
            let problem = format!("{MODE}={other} is no request mode");
            return Err(source.error(MODE, &problem, "Write PULL (the default) or POP"));
        }
    };
    let share = match source.value(SHARE) {
        Some("-1") => 0,
        _ => source.number(SHARE, 0, i32::MAX as u64)?.unwrap_or(0) as i32,
    };
    Ok(RequestMode { mode, share })
}

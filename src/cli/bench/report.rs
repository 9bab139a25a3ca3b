//! The result of a benchmark run, as text or as one JSON object, and the progress bar.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;

use super::procs::{Usage, usage_lines};
use crate::table::thousands;

/// Request latency percentiles, in milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub(super) struct Latency {
    pub p50_ms: f64,
    pub p99_ms: f64,
    pub p999_ms: f64,
    pub max_ms: f64,
}

impl Latency {
    /// Computes the percentiles from a histogram of microseconds. All are zero if it is empty.
    pub fn of(micros: &Histogram<u64>) -> Latency {
        let ms = |value: u64| value as f64 / 1000.0;
        Latency {
            p50_ms: ms(micros.value_at_quantile(0.5)),
            p99_ms: ms(micros.value_at_quantile(0.99)),
            p999_ms: ms(micros.value_at_quantile(0.999)),
            max_ms: ms(micros.max()),
        }
    }
}

/// The result of a produce or consume run.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Report {
    pub what: &'static str,
    pub topic: String,
    pub brokers: Vec<String>,
    /// The build profiles of the load generator and the brokers.
    pub profiles: String,
    pub connections: u32,
    pub in_flight: u32,
    /// The number of messages per send, or the maximum number per pull.
    pub messages_a_request: u32,
    /// The size of a message body in bytes; the mean size for a consume run.
    pub body_bytes: u64,
    pub seconds: f64,
    pub messages: u64,
    pub messages_per_s: f64,
    /// The throughput of message bodies, in 10^6 bytes per second.
    pub mb_per_s: f64,
    pub latency: Latency,
    /// The number of responses with each code.
    pub codes: BTreeMap<i32, u64>,
    /// The first remark that was received with each error code.
    pub remarks: BTreeMap<i32, String>,
    pub errors: BTreeMap<String, u64>,
    pub unanswered: u64,
    /// The load generator's CPU time per message, in microseconds.
    pub own_cpu_us_per_message: f64,
    pub processes: Vec<Usage>,
    /// The total CPU time of the `--pids` processes per message, in microseconds.
    pub cpu_us_per_message: Option<f64>,
}

impl Report {
    /// Formats the report for a terminal.
    pub fn text(&self) -> String {
        let mut lines = vec![
            format!(
                "{} {} on {}: {} connections x {} in flight, {} x {} bytes per request, {:.1} s",
                self.what,
                self.topic,
                self.brokers.join(", "),
                self.connections,
                self.in_flight,
                self.messages_a_request,
                self.body_bytes,
                self.seconds
            ),
            format!(
                "  {} msg/s  {:.1} MB/s  ({} messages)",
                thousands(self.messages_per_s.round() as u64),
                self.mb_per_s,
                thousands(self.messages)
            ),
            format!(
                "  request latency ms: p50 {:.3}  p99 {:.3}  p99.9 {:.3}  max {:.3}",
                self.latency.p50_ms, self.latency.p99_ms, self.latency.p999_ms, self.latency.max_ms
            ),
            format!("  replies: {}", self.codes_text()),
        ];
        for (code, remark) in &self.remarks {
            lines.push(format!("    code {code}: {remark}"));
        }
        if self.unanswered > 0 {
            lines.push(format!("  unanswered requests: {}", self.unanswered));
        }
        for (error, count) in &self.errors {
            lines.push(format!("  {count} x {error}"));
        }
        lines.extend(usage_lines(&self.processes, self.own_cpu_us_per_message));
        lines.push(format!("  {}", self.profiles));
        lines.join("\n")
    }

    fn codes_text(&self) -> String {
        if self.codes.is_empty() {
            return "none".to_string();
        }
        let parts: Vec<String> = self
            .codes
            .iter()
            .map(|(code, count)| format!("code {code}: {}", thousands(*count)))
            .collect();
        parts.join(", ")
    }

    /// Prints the report as JSON or as text.
    pub fn print(&self, json: bool) {
        match serde_json::to_string(self) {
            Ok(text) if json => println!("{text}"),
            _ => println!("{}", self.text()),
        }
    }
}

/// Creates a progress bar with `length` steps, which is drawn only on a terminal.
pub(super) fn progress(length: u64, template: &str) -> ProgressBar {
    let bar = ProgressBar::new(length);
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style);
    }
    bar.enable_steady_tick(Duration::from_millis(200));
    bar
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_shows_rates_codes_errors_and_processes() {
        let report = Report {
            what: "produce",
            topic: "T".into(),
            brokers: vec!["h:1".into()],
            profiles: "bench: dist profile".into(),
            connections: 64,
            in_flight: 16,
            messages_a_request: 1,
            body_bytes: 1024,
            seconds: 2.0,
            messages: 160_000,
            messages_per_s: 80_000.0,
            mb_per_s: 81.92,
            latency: Latency {
                p50_ms: 1.5,
                p99_ms: 4.0,
                p999_ms: 9.25,
                max_ms: 12.0,
            },
            codes: BTreeMap::from([(0, 160_000), (14, 3)]),
            remarks: BTreeMap::from([(14, "disk full".to_string())]),
            errors: BTreeMap::from([("h:1: broken".to_string(), 2)]),
            unanswered: 5,
            own_cpu_us_per_message: 3.25,
            processes: vec![Usage {
                pid: 7,
                cpu_us_per_message: 6.5,
                rss_bytes: 40 * 1024 * 1024,
                disk_read_bytes: Some(4096),
            }],
            cpu_us_per_message: Some(6.5),
        };
        assert_eq!(
            report.text(),
            "produce T on h:1: 64 connections x 16 in flight, 1 x 1024 bytes per request, 2.0 s\n  \
             80,000 msg/s  81.9 MB/s  (160,000 messages)\n  \
             request latency ms: p50 1.500  p99 4.000  p99.9 9.250  max 12.000\n  \
             replies: code 0: 160,000, code 14: 3\n    \
             code 14: disk full\n  \
             unanswered requests: 5\n  \
             2 x h:1: broken\n  \
             total CPU of --pids: 6.50 us per message\n    \
             pid 7: 6.50 us per message, 40.0 MiB resident, 4,096 bytes read from disk\n  \
             CPU of the load generator: 3.25 us per message\n  \
             bench: dist profile"
        );
        let json = serde_json::to_value(&report).unwrap();
        assert_eq!(json["codes"]["14"], 3);
        assert_eq!(json["latency"]["p999_ms"], 9.25);
    }
}

//! The result of one rate, as text or as one JSON object.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;
use serde::Serialize;

use super::ledger::{Ledger, Stage};
use crate::bench::args::LatencyArgs;
use crate::bench::procs::{Usage, total_cpu, usage_lines};
use crate::bench::target::Target;
use crate::bench::window::Window;
use crate::table::thousands;

/// The share of the target rate below which the rate counts as not reached. The tolerance covers
/// the messages that are in flight at the ends of the measured interval.
const REACHED: f64 = 0.98;
/// The number of points of a distribution for each power of ten in `1 / (1 - quantile)`.
const POINTS_PER_DECADE: f64 = 10.0;

/// Latency percentiles in milliseconds. `None` is an infinite latency: the percentile falls among
/// the messages that failed or never arrived.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(super) struct Percentiles {
    pub p50_ms: Option<f64>,
    pub p99_ms: Option<f64>,
    pub p999_ms: Option<f64>,
    pub max_ms: Option<f64>,
    /// Pairs of a quantile and its latency, up to the highest quantile that the sample resolves.
    pub distribution: Vec<(f64, Option<f64>)>,
}

impl Percentiles {
    /// Computes the percentiles of `expected` samples. Those missing from `micros` are infinite.
    fn new(micros: &Histogram<u64>, expected: u64) -> Percentiles {
        let at = |quantile: f64| {
            // The subtraction keeps a rounding error from raising the rank.
            let rank = (quantile * expected as f64 - 1e-6).ceil().max(1.0);
            let recorded = micros.len() as f64;
            (rank <= recorded)
                .then(|| micros.value_at_quantile((rank - 0.5) / recorded) as f64 / 1000.0)
        };
        let points = 0..=((expected as f64).log10() * POINTS_PER_DECADE) as u32;
        let quantiles = points.map(|at| 1.0 - 0.1_f64.powf(f64::from(at) / POINTS_PER_DECADE));
        Percentiles {
            p50_ms: at(0.5),
            p99_ms: at(0.99),
            p999_ms: at(0.999),
            max_ms: at(1.0),
            distribution: quantiles.map(|quantile| (quantile, at(quantile))).collect(),
        }
    }

    fn text(&self) -> String {
        let [p50, p99, p999, max] =
            [self.p50_ms, self.p99_ms, self.p999_ms, self.max_ms].map(milliseconds);
        format!("p50 {p50}  p99 {p99}  p99.9 {p999}  max {max}")
    }
}

/// Formats a value of [`Percentiles`].
fn milliseconds(latency: Option<f64>) -> String {
    latency.map_or_else(|| "inf".to_string(), |ms| format!("{ms:.3}"))
}

/// The outcomes of the measured messages. `scheduled` is the sum of the next four fields.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(super) struct Counts {
    pub scheduled: u64,
    pub acknowledged: u64,
    pub rejected: u64,
    pub unanswered: u64,
    pub unsent: u64,
    /// The acknowledged messages that did not arrive, summed over the consumer groups.
    pub undelivered: u64,
}

impl Counts {
    fn new(ledger: &Ledger) -> Counts {
        let measured = ledger.measured.clone();
        let (scheduled, sent) = (measured.len() as u64, ledger.send_lag_us.len());
        let (acknowledged, rejected) = (
            ledger.ack_us.len(),
            ledger.rejected.range_cardinality(measured),
        );
        Counts {
            scheduled,
            acknowledged,
            rejected,
            unanswered: sent.saturating_sub(acknowledged + rejected),
            unsent: scheduled.saturating_sub(sent),
            undelivered: ledger.undelivered(),
        }
    }
}

/// The result of one rate. All latencies start at the scheduled send time.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub(super) struct Measurement {
    /// The name of the measured system.
    pub name: String,
    /// A description of the message size, the producers and the consumers.
    pub workload: String,
    /// The build profiles of the load generator and the brokers.
    pub profiles: String,
    /// The target rate, in messages per second; `None` in a closed loop.
    pub rate: Option<u32>,
    /// The start of the measured interval, in milliseconds since the Unix epoch.
    pub start_ms: i64,
    pub seconds: f64,
    /// The rate at which acknowledgements arrived during the measured interval.
    pub acknowledged_per_s: f64,
    /// The rate of the slowest consumer group; `None` without groups. A popped message counts when
    /// its acknowledgement has succeeded.
    pub delivered_per_s: Option<f64>,
    /// The messages of that group in each whole second of the measured interval.
    pub delivered_each_second: Vec<u64>,
    /// The throughput of the producers or of the slowest group, whichever is lower.
    pub achieved_per_s: f64,
    pub messages: Counts,
    pub ack: Percentiles,
    /// The latency until the delivery, over all consumer groups; `None` without groups.
    pub end_to_end: Option<Percentiles>,
    /// The latency until the response to the consumer's acknowledgement; `None` without POP.
    pub consumed: Option<Percentiles>,
    /// The delay until the write to the socket began. It is a part of the other latencies.
    pub send_lag: Percentiles,
    /// The reasons why the system did not sustain the rate. The list is empty if it did.
    pub problems: Vec<String>,
    /// The number of errors of each kind, by the message of the first one.
    pub errors: BTreeMap<String, u64>,
    /// The load generator's CPU time per acknowledged message, in microseconds.
    pub own_cpu_us_per_message: Option<f64>,
    pub processes: Vec<Usage>,
    /// The total CPU time of the `--pids` processes per acknowledged message, in microseconds.
    pub cpu_us_per_message: Option<f64>,
}

impl Measurement {
    pub(super) fn new(
        args: &LatencyArgs,
        targets: &[Target],
        profiles: String,
        ledger: &Ledger,
        window: &Window,
    ) -> Measurement {
        let name = args.name.as_ref().or(args.grpc.as_ref());
        let addresses = Vec::from_iter(targets.iter().map(|target| target.address.as_str()));
        let (mut processes, own) = window.usage(ledger.acknowledged.in_window());
        // Without messages, there is no CPU time per message.
        let own = (ledger.acknowledged.in_window() > 0).then_some(own);
        processes.retain(|_| own.is_some());
        Measurement {
            name: name.cloned().unwrap_or_else(|| addresses.join(", ")),
            workload: workload(args, targets),
            start_ms: (jiff::Timestamp::now() - ledger.window.start.elapsed()).as_millisecond(),
            profiles,
            own_cpu_us_per_message: own,
            cpu_us_per_message: total_cpu(&processes),
            processes,
            ..Measurement::of_ledger(ledger)
        }
    }

    fn of_ledger(ledger: &Ledger) -> Measurement {
        let messages = Counts::new(ledger);
        let seconds = (ledger.window.end - ledger.window.start).as_secs_f64();
        let per_s = |stage: &Stage| stage.in_window() as f64 / seconds;
        let deliveries = messages.scheduled * ledger.delivered.len() as u64;
        let slowest = ledger
            .last_stages()
            .iter()
            .min_by_key(|group| group.in_window());
        let mut each_second = slowest.map_or_else(Vec::new, |group| group.each_second.clone());
        each_second.resize(seconds as usize, 0);
        let mut result = Measurement {
            rate: ledger.schedule.map(|schedule| schedule.rate),
            seconds,
            acknowledged_per_s: per_s(&ledger.acknowledged),
            delivered_per_s: slowest.map(per_s),
            delivered_each_second: each_second,
            achieved_per_s: per_s(&ledger.acknowledged).min(slowest.map_or(f64::INFINITY, per_s)),
            consumed: (ledger.consumed.first())
                .map(|_| Percentiles::new(&ledger.consumed_us, deliveries)),
            ack: Percentiles::new(&ledger.ack_us, messages.scheduled),
            end_to_end: slowest.map(|_| Percentiles::new(&ledger.end_to_end_us, deliveries)),
            send_lag: Percentiles::new(&ledger.send_lag_us, messages.scheduled),
            messages,
            errors: ledger
                .errors
                .iter()
                .map(|(kind, (count, detail))| (format!("{kind}: {detail}"), *count))
                .collect(),
            ..Measurement::default()
        };
        result.problems = result.find_problems(ledger);
        result
    }

    fn find_problems(&self, ledger: &Ledger) -> Vec<String> {
        let is_low = self.achieved_per_s < REACHED * f64::from(self.rate.unwrap_or(1));
        let low = is_low.then(|| "rate not reached".to_string());
        let messages = &self.messages;
        let other_errors = (self.errors.values().sum::<u64>()).saturating_sub(messages.rejected);
        let counts = [
            ("rejected sends", messages.rejected),
            ("unanswered sends", messages.unanswered),
            ("unsent messages", messages.unsent),
            ("acknowledged but not delivered", messages.undelivered),
            ("duplicate deliveries", ledger.duplicates),
            ("unanswered POP acknowledgements", ledger.pending_pop_acks),
            ("connection or consumer errors", other_errors),
        ];
        let counts = counts.into_iter().filter(|(_, count)| *count > 0);
        let counts = counts.map(|(what, count)| format!("{what}: {}", thousands(count)));
        low.into_iter().chain(counts).collect()
    }

    fn text(&self) -> String {
        let per_s = |rate: f64| format!("{} msg/s", thousands(rate.round() as u64));
        let target = self
            .rate
            .map_or("a closed loop".into(), |rate| per_s(f64::from(rate)));
        let seconds = self.seconds;
        let mut lines = vec![
            format!(
                "{target} for {seconds:.1} s on {} ({})",
                self.name, self.workload
            ),
            format!(
                "  acknowledged: {}, ms: {}",
                per_s(self.acknowledged_per_s),
                self.ack.text()
            ),
        ];
        if let (Some(rate), Some(latency)) = (self.delivered_per_s, &self.end_to_end) {
            lines.push(format!(
                "  end to end:   {}, ms: {}",
                per_s(rate),
                latency.text()
            ));
        }
        if let Some(latency) = &self.consumed {
            lines.push(format!(
                "  with the consumer's acknowledgement, ms: {}",
                latency.text()
            ));
        }
        if self.rate.is_some() {
            lines.push(format!(
                "  send lag (included above), ms: {}",
                self.send_lag.text()
            ));
        }
        lines.extend(
            self.problems
                .iter()
                .map(|problem| format!("  PROBLEM: {problem}")),
        );
        lines.extend(
            self.errors
                .iter()
                .map(|(error, count)| format!("    {count} x {error}")),
        );
        if let Some(own) = self.own_cpu_us_per_message {
            lines.extend(usage_lines(&self.processes, own));
        }
        lines.push(format!("  {}", self.profiles));
        lines.join("\n")
    }

    /// Prints the result as JSON or as text.
    pub(super) fn print(&self, json: bool) {
        match serde_json::to_string(self) {
            Ok(text) if json => println!("{text}"),
            _ => println!("{}", self.text()),
        }
    }
}

fn workload(args: &LatencyArgs, targets: &[Target]) -> String {
    let protocol = match (&args.grpc, args.pop) {
        (Some(_), _) => "gRPC",
        (None, true) => "POP",
        (None, false) => "pull",
    };
    let in_flight = args.in_flight.map(|count| format!(" x {count} in flight"));
    format!(
        "{} x {} bytes per send, queues: {}, producer connections: {}{}, {protocol} groups: {}",
        args.batch,
        args.size,
        targets.iter().map(|target| target.queues).sum::<u32>(),
        targets.len().max(args.common.connections as usize),
        in_flight.unwrap_or_default(),
        args.groups
    )
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use super::*;
    use crate::bench::latency::schedule::Schedule;

    /// Returns a run of 100 warm-up and 1,000 measured messages, of which the first `completed`
    /// are acknowledged after 0.5 ms and delivered to both groups after 0.8 ms.
    fn ledger(completed: u32) -> Ledger {
        let schedule = Schedule::new(Instant::now(), 1000, 0.1, 1.0).unwrap();
        let mut ledger = Ledger::at_fixed_rate(schedule).with_groups(2, false);
        for number in 0..100 + completed {
            let after = |micros| schedule.at(number) + Duration::from_micros(micros);
            ledger.record_send(number, after(20));
            ledger.record_response(number, 0, b"", after(500));
            (0..2).for_each(|group| ledger.record_delivery(group, number, after(800)));
        }
        ledger
    }

    #[test]
    fn a_sustained_rate_has_no_problems_and_excludes_the_warm_up() {
        let ledger = ledger(1000);
        assert!(ledger.is_settled());
        let result = Measurement::of_ledger(&ledger);
        assert_eq!(result.problems, [""; 0]);
        assert_eq!(
            (result.messages.acknowledged, result.achieved_per_s),
            (1000, 1000.0)
        );
        let latencies = [&result.send_lag, &result.ack, &result.end_to_end.unwrap()];
        assert_eq!(
            latencies.map(|kind| kind.max_ms),
            [0.02, 0.5, 0.8].map(Some)
        );
    }

    #[test]
    fn failed_and_missing_messages_are_counted_and_have_an_infinite_latency() {
        let mut ledger = ledger(990);
        let late = ledger.window.end;
        (1090..1096).for_each(|number| ledger.record_send(number, late));
        (1090..1092).for_each(|number| ledger.record_response(number, 2, b"busy", late));
        ledger.record_response(1092, 0, b"", late);
        (0..2).for_each(|_| ledger.record_delivery(0, 1092, late));
        let result = Measurement::of_ledger(&ledger);
        let expected = [
            "rejected sends: 2",
            "unanswered sends: 3",
            "unsent messages: 4",
            "acknowledged but not delivered: 1",
            "duplicate deliveries: 1",
        ];
        assert_eq!(result.problems, expected);
        let text = result.text();
        assert!(
            text.contains("p50 0.500  p99 0.500  p99.9 inf  max inf"),
            "{text}"
        );
        assert!(
            text.contains("p50 0.800  p99 0.800  p99.9 inf  max inf"),
            "{text}"
        );
        assert!(
            text.contains("2 x a send failed with code 2: busy"),
            "{text}"
        );
    }

    #[test]
    fn a_popped_message_counts_in_the_second_of_its_successful_acknowledgement() {
        let schedule = Schedule::new(Instant::now(), 1, 0.0, 4.0).unwrap();
        let mut ledger = Ledger::at_fixed_rate(schedule).with_groups(1, true);
        (0..4).for_each(|number| ledger.record_delivery(0, number, schedule.at(number)));
        for number in [Some(0), Some(1), None] {
            ledger.record_pop_ack(0, number, schedule.at(2));
        }
        let result = Measurement::of_ledger(&ledger);
        assert_eq!(result.delivered_each_second, [0, 0, 2, 0]);
        assert_eq!(result.end_to_end.unwrap().max_ms, Some(0.0));
        assert_eq!(result.consumed.unwrap().max_ms, None);
    }

    #[test]
    fn one_slow_group_keeps_the_rate_from_being_reached() {
        let mut ledger = ledger(900);
        let schedule = ledger.schedule.unwrap();
        for number in 1000..1100 {
            ledger.record_send(number, schedule.at(number));
            ledger.record_response(number, 0, b"", schedule.at(number));
            ledger.record_delivery(0, number, schedule.at(number));
        }
        assert!(!ledger.is_settled());
        (1000..1100).for_each(|number| ledger.record_delivery(1, number, schedule.at(2000)));
        let result = Measurement::of_ledger(&ledger);
        assert_eq!(result.problems, ["rate not reached"]);
        assert_eq!(
            (result.acknowledged_per_s, result.achieved_per_s),
            (1000.0, 900.0)
        );
        assert!(result.end_to_end.unwrap().p99_ms > Some(900.0));
    }
}

//! Selects the data of each figure.

use std::collections::BTreeSet;

use super::plot::{Axis, Figure, Panel, Point};
use crate::cli::bench::latency::{Measurement, Percentiles};
use crate::cli::table::thousands;

/// The results that have the same name, sorted by target rate. The list is never empty.
pub(super) type System = Vec<Measurement>;

/// Selects one kind of latency from a result.
type Kind = fn(&Measurement) -> Option<&Percentiles>;

/// Returns the figures. The first shows the end-to-end latency against the throughput, or the
/// acknowledgement latency if no result has consumers.
pub(super) fn all(systems: &[System]) -> Vec<Figure> {
    let mut kinds: Vec<(&str, Kind)> = vec![("Acknowledgement", |result| Some(&result.ack))];
    if systems.iter().flatten().any(|it| it.end_to_end.is_some()) {
        kinds.insert(0, ("End-to-end", |result| result.end_to_end.as_ref()));
    }
    let figure = |title, x_axis, panels| Figure {
        title,
        x_axis,
        panels,
        names: Vec::from_iter(systems.iter().map(|system| system[0].name.clone())),
    };
    let mut figures = Vec::from_iter(kinds.iter().map(|&(name, kind)| {
        let title = format!("{name} latency against throughput");
        figure(title, Axis::Throughput, by_throughput(systems, kind))
    }));
    let (name, kind) = kinds[0];
    let title = format!("{name} latency by percentile, at each target rate");
    figures.push(figure(
        title,
        Axis::Percentile,
        by_percentile(systems, kind),
    ));
    figures
}

/// Returns a panel for each of p50, p99 and p99.9.
fn by_throughput(systems: &[System], kind: Kind) -> Vec<Panel> {
    let panel = |title: &str, select: fn(&Percentiles) -> Option<f64>| {
        let point = |result: &Measurement| {
            Some(Point {
                x: result.achieved_per_s(),
                ms: select(kind(result)?),
                has_problems: !result.problems.is_empty(),
            })
        };
        let series = |system: &System| system.iter().filter_map(point).collect();
        Panel {
            title: title.to_string(),
            series: systems.iter().map(series).collect(),
        }
    };
    vec![
        panel("p50", |it| it.p50_ms),
        panel("p99", |it| it.p99_ms),
        panel("p99.9", |it| it.p999_ms),
    ]
}

/// Returns a panel for each target rate.
fn by_percentile(systems: &[System], kind: Kind) -> Vec<Panel> {
    let points = |result: &Measurement| {
        let distribution = kind(result).into_iter().flat_map(|it| &it.distribution);
        Vec::from_iter(distribution.map(|&(quantile, ms)| Point {
            x: 1.0 / (1.0 - quantile),
            ms,
            has_problems: !result.problems.is_empty(),
        }))
    };
    let panel = |rate: u32| {
        let series = |system: &System| {
            let results = system.iter().filter(|result| result.rate == rate);
            results.flat_map(points).collect()
        };
        Panel {
            title: format!("{} msg/s", thousands(u64::from(rate))),
            series: systems.iter().map(series).collect(),
        }
    };
    let rates = BTreeSet::from_iter(systems.iter().flatten().map(|result| result.rate));
    rates.into_iter().map(panel).collect()
}

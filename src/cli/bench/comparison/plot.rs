//! Draws a grid of latency plots with logarithmic axes as an SVG image.

use std::ops::Range;

use plotters::coord::Shift;
use plotters::prelude::*;

use crate::cli::CliError;
use crate::cli::table::thousands;

const COLUMNS: usize = 3;
/// Sizes in pixels.
const WIDTH: u32 = 1140;
const PANEL_HEIGHT: u32 = 320;
const HEADER_HEIGHT: u32 = 84;
const FONT: &str = "sans-serif";
/// The colours of the series. They are from the Okabe-Ito palette for colour-blind readers.
const COLORS: [RGBColor; 6] = [
    RGBColor(0, 114, 178),
    RGBColor(213, 94, 0),
    RGBColor(0, 158, 115),
    RGBColor(204, 121, 167),
    RGBColor(230, 159, 0),
    RGBColor(0, 0, 0),
];
const NOTE: &str = "Hollow marker: the rate was not sustained without errors. \
    Cross at the top: infinite latency, because too many messages failed or never arrived.";

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;
type Drawn = Result<(), DrawingAreaErrorKind<std::io::Error>>;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Point {
    pub x: f64,
    /// The latency in milliseconds. `None` is infinite.
    pub ms: Option<f64>,
    pub has_problems: bool,
}

/// One plot, with a series for each of [`Figure::names`].
pub(super) struct Panel {
    pub title: String,
    pub series: Vec<Vec<Point>>,
}

/// The meaning of [`Point::x`].
#[derive(Clone, Copy)]
pub(super) enum Axis {
    /// Messages per second.
    Throughput,
    /// `1 / (1 - quantile)`.
    Percentile,
}

impl Axis {
    fn title(self) -> &'static str {
        match self {
            Axis::Throughput => "achieved throughput, msg/s",
            Axis::Percentile => "percentile",
        }
    }

    fn label(self, x: f64) -> String {
        match self {
            Axis::Throughput => number(x),
            Axis::Percentile => number(100.0 - 100.0 / x) + "%",
        }
    }

    /// Returns the radius of a marker in pixels.
    fn marker(self) -> i32 {
        match self {
            Axis::Throughput => 4,
            Axis::Percentile => 2,
        }
    }
}

/// Panels that share their axes and their legend.
pub(super) struct Figure {
    pub title: String,
    pub x_axis: Axis,
    pub names: Vec<String>,
    pub panels: Vec<Panel>,
}

impl Figure {
    /// Returns the figure as an SVG element, which is also a valid file.
    pub fn svg(&self) -> Result<String, CliError> {
        let rows = self.panels.len().div_ceil(COLUMNS);
        let size = (WIDTH, HEADER_HEIGHT + rows as u32 * PANEL_HEIGHT);
        let mut svg = String::new();
        let drawn = self.draw(
            SVGBackend::with_string(&mut svg, size).into_drawing_area(),
            rows,
        );
        drawn.map_err(|error| CliError::new(format!("cannot draw the plot: {error}")))?;
        Ok(svg)
    }

    fn draw(&self, root: Area, rows: usize) -> Drawn {
        root.fill(&WHITE)?;
        let (header, grid) = root.split_vertically(HEADER_HEIGHT);
        self.draw_header(&header)?;
        let points = || self.panels.iter().flat_map(|it| &it.series).flatten();
        let x = decades(points().map(|point| point.x));
        let y = decades(points().filter_map(|point| point.ms));
        for (panel, area) in self.panels.iter().zip(grid.split_evenly((rows, COLUMNS))) {
            self.draw_panel(panel, &area, &x, &y)?;
        }
        root.present()
    }

    fn draw_header(&self, area: &Area) -> Drawn {
        area.draw(&Text::new(self.title.as_str(), (12, 8), (FONT, 22)))?;
        let mut left = 18;
        for (name, color) in self.names.iter().zip(COLORS.iter().cycle()) {
            area.draw(&Circle::new((left, 44), 5, color.filled()))?;
            area.draw(&Text::new(name.as_str(), (left + 11, 38), (FONT, 17)))?;
            left += 40 + 8 * name.chars().count() as i32;
        }
        area.draw(&Text::new(NOTE, (12, 62), (FONT, 14)))
    }

    fn draw_panel(&self, panel: &Panel, area: &Area, x: &Range<f64>, y: &Range<f64>) -> Drawn {
        let labels = |range: &Range<f64>| (range.end / range.start).log10() as usize + 2;
        let mut chart = ChartBuilder::on(area)
            .caption(&panel.title, (FONT, 18))
            .margin(6)
            .margin_right(24)
            .x_label_area_size(44)
            .y_label_area_size(60)
            .build_cartesian_2d(x.clone().log_scale(), y.clone().log_scale())?;
        (chart.configure_mesh())
            .x_desc(self.x_axis.title())
            .y_desc("latency, ms")
            .x_labels(labels(x))
            .y_labels(labels(y))
            .x_label_formatter(&|x| self.x_axis.label(*x))
            .y_label_formatter(&|ms| number(*ms))
            .label_style((FONT, 15))
            .light_line_style(BLACK.mix(0.05))
            .draw()?;
        // A value of zero has no place on a logarithmic axis, and is drawn at the edge.
        let place = |it: &Point| (it.x.max(x.start), it.ms.unwrap_or(y.end).max(y.start));
        let radius = self.x_axis.marker();
        for (points, color) in panel.series.iter().zip(COLORS.iter().cycle()) {
            let (finite, infinite): (Vec<Point>, Vec<Point>) =
                points.iter().partition(|it| it.ms.is_some());
            let line = color.stroke_width(2);
            chart.draw_series(LineSeries::new(finite.iter().map(place), line))?;
            chart.draw_series(
                infinite
                    .iter()
                    .map(|it| Cross::new(place(it), radius, line)),
            )?;
            chart.draw_series(finite.iter().flat_map(|it| {
                let center = if it.has_problems { &WHITE } else { color };
                [center.filled(), color.stroke_width(1)]
                    .map(|style| Circle::new(place(it), radius, style))
            }))?;
        }
        Ok(())
    }
}

/// Returns a range of whole powers of ten, with a margin, that contains all positive `values`.
fn decades(values: impl Iterator<Item = f64>) -> Range<f64> {
    let exponents = values.filter(|value| *value > 0.0).map(f64::log10);
    let bounds = exponents
        .map(|it| (it, it))
        .reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)));
    let (low, high) = bounds.unwrap_or((0.0, 1.0));
    // A value that lies in the margin, such as 999 msg/s, needs no further decade.
    let low = (low + 0.05).floor();
    let high = (high - 0.05).ceil().max(low + 1.0);
    10_f64.powf(low - 0.1)..10_f64.powf(high + 0.1)
}

/// Formats an axis label without trailing zeros.
fn number(value: f64) -> String {
    if value >= 999.5 {
        thousands(value.round() as u64)
    } else {
        ((value * 1e7).round() / 1e7).to_string()
    }
}

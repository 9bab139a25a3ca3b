//! Gives openraft the histograms of base2histogram 0.1 in place of those of 0.2.

pub use previous::{AsciiChart, Histogram, PercentileStats};

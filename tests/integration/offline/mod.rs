//! Tests of the harness's offline reader on data directories that real nodes wrote.

pub mod copies;
mod damage;
mod group;

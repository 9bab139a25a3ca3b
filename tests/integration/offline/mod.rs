//! Tests of the harness's offline reader on data directories that real nodes wrote.

mod copies;
mod damage;
mod group;

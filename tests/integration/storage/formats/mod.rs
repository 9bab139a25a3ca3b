//! The released formats do not change. `tests/formats/README.md` lists all such tests.

mod directories;
mod schema;

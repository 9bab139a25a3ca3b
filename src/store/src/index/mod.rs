//! Index files of sealed log segments, and the cache of their contents.

pub(super) mod index_file;
pub(super) mod key_item;
pub(super) mod queue_item;
pub(super) mod range_cache;
pub(super) mod run_file;
pub(super) mod run_set;
pub(super) mod sealed;

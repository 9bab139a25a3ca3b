//! The rules that this crate adds to openraft's elections.
//!
//! - `rules` decides, as pure functions, which candidates a node supports and when it campaigns.
//! - `observer` collects the facts for those functions.
//! - `campaigns` starts the campaigns.
//! - `lost_tail`, `slow_leader` and `witness` describe three of the protocols, and hold their state.
//!
//! The functions in `rules` only withhold votes and choose times, so they cannot break Raft's own
//! guarantees. Three other rules invent a vote:
//!
//! - A witness or a slow leader resigns by voting for a candidate that does not exist, in the next
//!   term.
//! - A leader steps down for such a vote if a replica follows another leader of the same term
//!   (`peer::client::network`).
//! - A node that has lost its vote file votes for itself in its last term, and resyncs
//!   (`membership::lost_data`).
//!
//! The first two votes elect no node, and only end a term. The third can differ from the lost vote,
//! so the rules of the resync restrict that node.
//!
//! The takeover of master/slave mode is a separate protocol, in `promotion`.
//! `docs/internals/architecture.md` has a table of all rules.

pub(super) mod campaigns;
pub(super) mod lost_tail;
pub(super) mod observer;
pub(super) mod rules;
pub(super) mod slow_leader;
pub(super) mod witness;

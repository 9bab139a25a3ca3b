//! The sequential specification of one object, for the linearizability checker of Wing, Gong and
//! Lowe.
//!
//! An operation with an unknown outcome may or may not take effect, so a state is the set of values
//! that the object can have. The state also counts the operations of each connection, which makes
//! the checker keep the order of pipelined requests.

use std::collections::BTreeMap;

use todc_utils::Specification;

/// The value of an object: 1 to [`VALUE_MAX`], or [`ABSENT`].
pub(super) type Value = u8;
pub(super) const ABSENT: Value = 0;
pub(super) const VALUE_MAX: Value = 7;

/// The effect of a request on its object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    Set(Value),
    /// Sets the value if the object is absent. It is denied if the object has another value.
    Claim(Value),
    /// Removes the object if it has this value.
    Release(Value),
    /// Changes nothing, and requires this value.
    Observe(Value),
}

/// The meaning of a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Answer {
    Done,
    /// A claim has failed, a pop has found no message, or a transaction has already ended.
    Denied,
    Refused,
    Unknown,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Operation {
    pub effect: Effect,
    pub answer: Answer,
    /// The connection, and the number of its earlier ordered operations on this object.
    pub place: Option<(usize, usize)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct State {
    /// Bit n is set if the object can have the value n.
    values: u8,
    /// The number of ordered operations of each connection so far.
    counts: BTreeMap<usize, usize>,
}

/// Returns the value after `effect` and the answer, or `None` if an observation is wrong.
fn execute(effect: Effect, value: Value) -> Option<(Value, Answer)> {
    Some(match effect {
        Effect::Set(new) => (new, Answer::Done),
        Effect::Claim(new) if value == ABSENT || value == new => (new, Answer::Done),
        Effect::Claim(_) => (value, Answer::Denied),
        Effect::Release(held) if held == value => (ABSENT, Answer::Done),
        Effect::Release(_) => (value, Answer::Done),
        Effect::Observe(seen) => (Some(value).filter(|value| *value == seen)?, Answer::Done),
    })
}

pub(super) struct Register;

impl Specification for Register {
    type State = State;
    type Operation = Operation;

    fn init() -> State {
        State {
            values: 1 << ABSENT,
            counts: BTreeMap::new(),
        }
    }

    fn apply(operation: &Operation, before: &State) -> (bool, State) {
        let mut after = before.clone();
        if let Some((connection, earlier)) = operation.place
            && after.counts.insert(connection, earlier + 1).unwrap_or(0) != earlier
        {
            return (false, after);
        }
        let is_unknown = operation.answer == Answer::Unknown;
        after.values = if is_unknown { before.values } else { 0 };
        for value in (0..=VALUE_MAX).filter(|value| before.values >> value & 1 == 1) {
            if let Some((value, answer)) = execute(operation.effect, value)
                && (is_unknown || answer == operation.answer)
            {
                after.values |= 1 << value;
            }
        }
        (after.values != 0, after)
    }
}

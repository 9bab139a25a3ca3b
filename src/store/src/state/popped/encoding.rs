//! The checkpoint encoding of [`Popped`]: one row for each batch, without the indexes.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Batch, InFlight, Orderly, Popped};

/// A batch. Neighbouring batches have similar offsets and times, so their differences need few
/// bytes as variable-length integers.
#[derive(Serialize, Deserialize)]
struct Row {
    /// The first offset, the pop time and the end of the invisible time, each minus its value in
    /// the previous row.
    deltas: [i64; 3],
    members: u32,
    retries: i32,
    suspended: bool,
    attempt: Option<u64>,
    holder: Option<u64>,
}

impl Serialize for Popped {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let mut previous = [0; 3];
        let row = |(&first, &Batch { members, delivery }): (&i64, &Batch)| {
            let values = [first, delivery.pop_ms, delivery.until_ms];
            let deltas = std::array::from_fn(|at| values[at].wrapping_sub(previous[at]));
            previous = values;
            Row {
                deltas,
                members,
                retries: delivery.retries,
                suspended: delivery.suspended,
                attempt: delivery.attempt,
                holder: delivery.holder,
            }
        };
        (self.orderly, Vec::from_iter(self.batches.iter().map(row))).serialize(to)
    }
}

impl<'de> Deserialize<'de> for Popped {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Popped, D::Error> {
        let (orderly, rows): (Option<Orderly>, Vec<Row>) = Deserialize::deserialize(from)?;
        let mut popped = Popped {
            orderly,
            ..Popped::default()
        };
        let mut values = [0i64; 3];
        for row in rows {
            values = std::array::from_fn(|at| values[at].wrapping_add(row.deltas[at]));
            let [first, pop_ms, until_ms] = values;
            let delivery = InFlight {
                pop_ms,
                until_ms,
                retries: row.retries,
                suspended: row.suspended,
                attempt: row.attempt,
                holder: row.holder,
            };
            let members = row.members;
            popped.insert_batch(first, Batch { members, delivery });
        }
        Ok(popped)
    }
}

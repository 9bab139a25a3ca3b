//! Reader of RocketMQ's `ConsumeQueue`, which decides whether a record is a message of its queue.
//!
//! The commit log alone cannot decide that. It keeps the records of deleted topics, and has no
//! record of a queue whose messages have all expired. A consume queue is an array of 20-byte slots,
//! and the number of a slot is its queue offset. After a crash, the last records may have no slots.

use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::Path;

use bytes::Buf;

use super::commit_log::CommitLog;
use super::files::{self, MappedFile};
use crate::import::error::ImportError;

const SLOT_BYTES: u64 = 20;
/// The size field of a slot that precedes the first message of a queue.
const PADDING: u32 = 0x7FFF_FFFF;

#[derive(Clone, Copy, Debug)]
struct Slot {
    position: u64,
    size: u32,
    tag: i64,
}

/// The place of a message in its queue.
#[derive(Clone, Copy, Debug)]
pub(in crate::import) struct Place {
    /// The queue offset.
    pub offset: i64,
    /// The third field of the slot, if there is a slot. For a delayed message, it is the due time.
    pub tag: Option<i64>,
}

/// A cursor that matches the slots of one queue with the records of a scan.
#[derive(Default)]
pub(in crate::import) struct ConsumeQueue {
    files: Vec<MappedFile>,
    /// The numbers of the slots that no record has matched yet.
    unmatched: Range<u64>,
    /// The first few unmatched slots, in reverse order.
    buffer: Vec<Slot>,
    /// Whether the slots before the first message name only expired records.
    follows_expired: bool,
    /// The queue offset field that the next record without a slot must have.
    next_field: i64,
    /// The offsets of the messages that have been matched.
    pub offsets: Range<i64>,
    /// The positions of the record that the last slot names.
    pub last_record: Option<Range<u64>>,
}

/// The relation of a record to its queue.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SlotMatch {
    /// The next slot names the record.
    InSlot,
    /// The record has no slot yet, and continues the queue.
    Continues,
    /// The record is not a message of the queue. RocketMQ does not serve it either.
    Unreachable,
    /// The next slot names an earlier position, at which the log has no record of this queue.
    RecordMissing,
    /// The consume queue has lost slots, so the queue would have a gap.
    SlotMissing,
}

/// The facts from which a [`SlotMatch`] follows.
#[derive(Clone, Copy, Debug)]
struct Evidence {
    /// The position of the record.
    position: u64,
    /// The position in the next unmatched slot.
    slot: Option<u64>,
    /// The record's queue offset field, compared with the offset that continues the queue.
    field: std::cmp::Ordering,
    /// Whether the queue is known to exist, because it has a file or a message.
    exists: bool,
    /// Whether the record lies behind every record that any slot of any queue names.
    is_in_tail: bool,
    /// Whether this is the first record of a queue whose earlier messages have expired. The log
    /// then has no record of a deleted topic with the same name.
    is_first_retained: bool,
}

fn judge(seen: Evidence) -> SlotMatch {
    match seen.slot {
        Some(slot) if slot == seen.position => SlotMatch::InSlot,
        Some(slot) if slot < seen.position => SlotMatch::RecordMissing,
        None if seen.field.is_eq() && (seen.exists || seen.is_in_tail) => SlotMatch::Continues,
        None if seen.field.is_gt() && seen.exists => SlotMatch::SlotMissing,
        _ if seen.is_first_retained => SlotMatch::SlotMissing,
        _ => SlotMatch::Unreachable,
    }
}

impl ConsumeQueue {
    /// Finds the slots in `dir` whose records have not expired from `log`.
    pub fn open(dir: &Path, log: &CommitLog) -> Result<ConsumeQueue, ImportError> {
        let files = files::mapped_files(&[dir.to_path_buf()])?;
        files::check_contiguous(&files)?;
        if let Some(file) = files.iter().find(|file| file.first % SLOT_BYTES != 0) {
            let what = "the file does not start with a slot";
            return Err(ImportError::damaged(&file.path, 0, what));
        }
        let start = files.first().map_or(0, |file| file.first / SLOT_BYTES);
        let limit = files.last().map_or(0, |file| file.end() / SLOT_BYTES);
        let mut queue = ConsumeQueue {
            files,
            ..ConsumeQueue::default()
        };
        let end = queue.search(start..limit, |slot| slot.size != 0)?;
        let is_gone = |slot: Slot| slot.size == PADDING || slot.position < log.positions().start;
        let first = queue.search(start..end, is_gone)?;
        queue.follows_expired = first > 0 && (first == start || !queue.is_padding(first - 1)?);
        queue.unmatched = first..end;
        queue.next_field = first as i64;
        if first < end {
            queue.find_current_topic(log)?;
        }
        queue.offsets = queue.next_field..queue.next_field;
        Ok(queue)
    }

    /// Skips the slots of an earlier topic with the same name. A follower that has missed the
    /// deletion keeps them, and the offset fields of its records restart at 0.
    fn find_current_topic(&mut self, log: &CommitLog) -> Result<(), ImportError> {
        let (mut lookup, last) = (log.lookup(), self.unmatched.end - 1);
        let mut field_in = |slot: Slot| -> Result<_, ImportError> {
            let record = lookup.record(slot.position)?;
            Ok(record.map(|record| record.queue_offset() as u64))
        };
        let slot = self.slot(last)?;
        self.last_record = Some(slot.position..slot.position.saturating_add(slot.size.into()));
        if let Some(restart) = field_in(slot)?.and_then(|field| last.checked_sub(field))
            && restart >= self.unmatched.start.max(1)
            && field_in(self.slot(restart)?)? == Some(0)
        {
            (self.unmatched.start, self.next_field, self.follows_expired) = (restart, 0, false);
        }
        Ok(())
    }

    /// Returns the number of the first slot in `range` that fails `precedes`, by binary search.
    fn search(
        &self,
        range: Range<u64>,
        precedes: impl Fn(Slot) -> bool,
    ) -> Result<u64, ImportError> {
        let Range { mut start, mut end } = range;
        while start < end {
            let middle = start + (end - start) / 2;
            if precedes(self.slot(middle)?) {
                start = middle + 1;
            } else {
                end = middle;
            }
        }
        Ok(start)
    }

    fn is_padding(&self, number: u64) -> Result<bool, ImportError> {
        Ok(self.slot(number)?.size == PADDING)
    }

    fn slot(&self, number: u64) -> Result<Slot, ImportError> {
        Ok(self.read(number, 1)?[0])
    }

    /// Returns the file that holds a slot, and the slot's offset in that file.
    fn locate(&self, number: u64) -> (&MappedFile, u64) {
        let byte = number * SLOT_BYTES;
        let at = files::file_at(&self.files, byte).unwrap_or(self.files.len() - 1);
        (&self.files[at], byte - self.files[at].first)
    }

    /// Reads from one to `count` slots. No file stays open, because a store may have more queues
    /// than a process may have file descriptors.
    fn read(&self, first: u64, count: u64) -> Result<Vec<Slot>, ImportError> {
        let (file, byte) = self.locate(first);
        let count = count.min((file.len - byte) / SLOT_BYTES).max(1);
        let mut bytes = vec![0; (count * SLOT_BYTES) as usize];
        let read = files::open(&file.path).and_then(|open| open.read_exact_at(&mut bytes, byte));
        read.map_err(ImportError::read(&file.path))?;
        let slots = bytes.chunks(SLOT_BYTES as usize).map(|mut slot| Slot {
            position: slot.get_u64(),
            size: slot.get_u32(),
            tag: slot.get_i64(),
        });
        Ok(slots.collect())
    }

    /// Returns the number of slots that no record has matched.
    pub fn unmatched(&self) -> u64 {
        self.unmatched.end - self.unmatched.start
    }

    /// Returns the next unmatched slot. Reads up to `read_ahead` slots if none is buffered.
    fn peek(&mut self, read_ahead: u64) -> Result<Option<Slot>, ImportError> {
        if self.buffer.is_empty() && self.unmatched() > 0 {
            self.buffer = self.read(self.unmatched.start, self.unmatched().min(read_ahead))?;
            self.buffer.reverse();
        }
        Ok(self.buffer.last().copied())
    }

    /// Returns the place of the queue's next record in the log, or `None` if that record is not a
    /// message. `field` is the record's queue offset field, and `tail` is the position behind all
    /// records that have slots.
    pub fn place(
        &mut self,
        (position, field): (u64, i64),
        tail: u64,
        read_ahead: u64,
    ) -> Result<Option<Place>, ImportError> {
        let slot = self.peek(read_ahead)?;
        let tag = match judge(Evidence {
            position,
            slot: slot.map(|slot| slot.position),
            field: field.cmp(&self.next_field),
            exists: !self.files.is_empty() || !self.offsets.is_empty(),
            is_in_tail: position >= tail,
            is_first_retained: self.follows_expired && self.offsets.is_empty(),
        }) {
            SlotMatch::InSlot => {
                self.unmatched.start += 1;
                self.buffer.pop().map(|slot| slot.tag)
            }
            SlotMatch::Continues => None,
            SlotMatch::SlotMissing if !self.files.is_empty() => {
                let what = format!("no slot names the message at log position {position}");
                return Err(self.damaged(what));
            }
            // Without slots, the records of a deleted topic have passed for the queue's messages.
            SlotMatch::Unreachable
                if field == 0 && self.last_record.is_none() && !self.files.is_empty() =>
            {
                let what =
                    format!("no slot names the new first message at log position {position}");
                return Err(self.damaged(what));
            }
            SlotMatch::Unreachable | SlotMatch::SlotMissing => return Ok(None),
            SlotMatch::RecordMissing => return Err(self.record_missing(slot)),
        };
        let offset = self.offsets.end;
        (self.offsets.end, self.next_field) = (offset + 1, field.saturating_add(1));
        Ok(Some(Place { offset, tag }))
    }

    /// Checks that all slots with a position below `log_end` have been matched.
    pub fn check_matched(&mut self, log_end: u64) -> Result<(), ImportError> {
        match self.peek(1)?.filter(|slot| slot.position < log_end) {
            None => Ok(()),
            slot => Err(self.record_missing(slot)),
        }
    }

    fn record_missing(&self, slot: Option<Slot>) -> ImportError {
        self.damaged(format!(
            "the slot names log position {}, where the commit log has no message of this queue",
            slot.map_or(0, |slot| slot.position)
        ))
    }

    /// Returns the error for damage at the next unmatched slot. The queue must have a file.
    fn damaged(&self, what: String) -> ImportError {
        let (file, byte) = self.locate(self.unmatched.start);
        ImportError::damaged(&file.path, byte, what)
    }
}

#[cfg(test)]
mod tests {
    use std::cmp::Ordering::{Equal, Greater, Less};

    use super::SlotMatch::*;
    use super::*;

    #[test]
    fn a_record_without_a_slot_is_a_message_only_if_it_continues_its_queue() {
        // The record is at position 50. Columns: next slot, offset field, whether the queue exists,
        // whether the record is in the tail, whether it is the first retained record.
        for (slot, field, exists, is_in_tail, is_first_retained, expected) in [
            (Some(50), Less, true, false, true, InSlot),
            (Some(40), Equal, true, false, false, RecordMissing),
            // The topic was deleted and created again.
            (Some(60), Equal, true, false, false, Unreachable),
            (None, Equal, false, false, false, Unreachable),
            (None, Greater, false, true, false, Unreachable),
            // The broker crashed before it wrote the slot.
            (None, Equal, true, false, true, Continues),
            (None, Equal, false, true, false, Continues),
            // A truncated replica has old records behind its end.
            (None, Less, true, true, false, Unreachable),
            // A file of the consume queue is lost.
            (None, Greater, true, false, false, SlotMissing),
            (Some(60), Less, true, false, true, SlotMissing),
        ] {
            let evidence = Evidence {
                position: 50,
                slot,
                field,
                exists,
                is_in_tail,
                is_first_retained,
            };
            assert_eq!(judge(evidence), expected, "{evidence:?}");
        }
    }
}

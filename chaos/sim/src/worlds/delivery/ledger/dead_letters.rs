//! Checks of dead letters between their arrival and their resend, purge or deletion (I-54).

use quorumlog_drills::wire::Record;
use quorumlog_store::Store;

use super::{DeadLetter, Ledger, id_of};
use crate::worlds::delivery::plan::{Action, Group};

const SETTLED: &str = "I-54 a dead letter waits until it is resent once or purged";

impl Ledger {
    fn letters_of(&mut self, group: Group) -> impl Iterator<Item = (i64, &mut DeadLetter)> {
        let letters = self.dead_letters.range_mut((group, 0)..=(group, i64::MAX));
        letters.map(|((_, offset), letter)| (*offset, letter))
    }

    /// Records that the operator is about to resend or to purge dead letters.
    pub fn settle(&mut self, group: Group, offsets: &[i64], resends: bool) {
        self.note(format_args!(
            "{group:?} settles {offsets:?}, resends: {resends}"
        ));
        for (_, letter) in self
            .letters_of(group)
            .filter(|(at, _)| offsets.contains(at))
        {
            letter.may_be_resent |= resends;
            letter.may_be_purged |= !resends;
        }
    }

    /// Checks a response which states that a dead letter is no longer waiting.
    pub fn check_settled(&mut self, group: Group, offset: i64) {
        if let Some(letter) = self.dead_letters.get(&(group, offset)) {
            let evidence = format!("{letter:?} of {group:?} waits after a successful request");
            self.violate(SETTLED, evidence);
        }
    }

    /// Checks a new record in a retry topic. If the record has never been delivered, it must
    /// replace a dead letter of the same group, and the group is owed the message again.
    pub fn check_resend(&mut self, group: Group, record: &Record, store: &Store) {
        if record.reconsume_times > 0 || record.property("1ST_POP_TIME").is_some() {
            return;
        }
        let id = id_of(record);
        let replaced = self.letters_of(group).filter(|(offset, letter)| {
            letter.id == id && letter.may_be_resent && !store.is_dead_letter(group.name(), *offset)
        });
        let replaced = replaced.min_by_key(|(_, letter)| letter.may_be_purged);
        let Some(offset) = replaced.map(|(offset, _)| offset) else {
            // A switch to pull moves the resent messages that wait in the POP retry queue.
            if group != Group::Pop || !self.actions.contains(&Action::SwitchToPull) {
                self.violate(
                    SETTLED,
                    format!("m{id} replaces no dead letter of {group:?}"),
                );
            }
            return;
        };
        self.dead_letters.remove(&(group, offset));
        self.counts.add("dead_letters_resent");
        if let Some(obligation) = self.obligations.get_mut(&(group, id)) {
            obligation.reopen(self.now_ms);
        }
    }

    /// Checks that exactly the expected dead letters are waiting in `store`.
    pub fn check_dead_letters(&mut self, store: &Store) {
        let gone = self.dead_letters.extract_if(.., |(group, offset), _| {
            !store.is_dead_letter(group.name(), *offset)
        });
        for ((group, _), letter) in Vec::from_iter(gone) {
            // The deletion of the topic can remove a resent copy before the observer reads it.
            let is_deleted = (letter.position as u64) < store.trimmed()
                || (letter.may_be_resent && self.running == Some(Action::Recreate));
            if letter.may_be_purged {
                self.counts.add("dead_letters_purged");
            } else if !is_deleted {
                self.violate(SETTLED, format!("{letter:?} of {group:?} is lost"));
            }
        }
        for group in Group::ALL {
            let expected = self.letters_of(group).count() as u64;
            let count = store.dead_letter_count(group.name());
            if count != expected {
                self.violate(SETTLED, format!("{group:?} has {count}, not {expected}"));
            }
        }
    }
}

//! The outcomes of transactions that their producer ends several times (I-46, I-48).

use quorumlog_drills::wire::Record;

use super::model::Answer;
use crate::check::verdict::{Verdict, violated};

const ONE_OUTCOME: &str = "I-46 a transaction has one outcome, which its responses report";
const TRUE_RESPONSE: &str = "I-48 an end succeeds exactly if the transaction has that outcome";
pub(super) const TOPIC: &str = "transactional";
pub(super) const GROUP: &str = "producers";

/// A request that ends a transaction.
#[derive(Debug)]
pub(super) struct End {
    pub commits: bool,
    pub answer: Answer,
}

/// Compares the responses of each transaction with the messages of the topic.
pub(super) fn check(transactions: &[Vec<End>], records: &[Record]) -> Verdict {
    for (number, ends) in transactions.iter().enumerate() {
        let key = number.to_string();
        let copies = records
            .iter()
            .filter(|record| record.key() == Some(&key))
            .count();
        let count = |answer| ends.iter().filter(|end| end.answer == answer).count();
        let explains = |answer| {
            ends.iter()
                .any(|end| end.answer == answer && usize::from(end.commits) == copies)
        };
        let is_false = |end: &End| match end.answer {
            Answer::Done => usize::from(end.commits) != copies,
            Answer::Denied => usize::from(end.commits) == copies,
            _ => false,
        };
        let evidence = || format!("transaction {number} has {copies} messages after {ends:?}");
        let is_open = copies == 0 && count(Answer::Denied) + count(Answer::Done) == 0;
        if !(is_open || explains(Answer::Done) || explains(Answer::Unknown)) {
            return violated(ONE_OUTCOME, evidence());
        }
        if ends.iter().any(is_false) {
            return violated(TRUE_RESPONSE, evidence());
        }
    }
    Ok(())
}

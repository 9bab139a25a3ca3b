//! The outcomes of transactions that their producer ends twice (I-46).

use quorumlog_chaos::wire::Record;

use super::model::Answer;
use crate::check::step::{Verdict, violated};

const ONE_OUTCOME: &str = "I-46 a transaction has one outcome, which its responses report";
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
        let holds = match count(Answer::Done) {
            0 => explains(Answer::Unknown) || (copies == 0 && count(Answer::Denied) == 0),
            1 => explains(Answer::Done),
            _ => false,
        };
        if !holds {
            return violated(
                ONE_OUTCOME,
                format!("transaction {number} has {copies} messages after {ends:?}"),
            );
        }
    }
    Ok(())
}

//! Detection of a vote file that is older than the log.

/// Returns a description of the problem if a vote was lost.
///
/// `voted` is the term of the stored vote and `logged` the term of the last entry. A node saves its
/// vote for a term before any entry of that term. An older or missing vote therefore means that a
/// vote was lost, and the node could vote twice in one term.
pub(crate) fn lost_vote(voted: Option<u64>, logged: Option<u64>) -> Option<String> {
    // The first membership is written in term 0, before any vote.
    let logged = logged.filter(|term| *term > 0)?;
    let voted = match voted {
        Some(term) if term >= logged => return None,
        Some(term) => format!("the stored vote is from term {term}"),
        None => "no vote is stored".to_string(),
    };
    Some(format!(
        "a vote was lost: {voted}, but the log has entries of term {logged}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_vote_older_than_the_log_is_reported_as_lost() {
        let table = [
            (None, None, false),
            (Some(3), None, false),
            (None, Some(0), false),
            (Some(0), Some(0), false),
            (Some(2), Some(2), false),
            (Some(3), Some(2), false),
            (None, Some(1), true),
            (Some(1), Some(2), true),
        ];
        for (voted, logged, lost) in table {
            let found = lost_vote(voted, logged);
            assert_eq!(found.is_some(), lost, "{voted:?} {logged:?}: {found:?}");
        }
    }
}

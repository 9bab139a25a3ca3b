//! Records the offline content of a node in a history, so that the checker can verify it.

use quorumlog_drills::history::{Call, LogDump, Recorder, Reply, What};

use super::NodeFiles;

/// Summarizes a node's log. `committed` is the last index known to be committed. The keys of later
/// messages are listed in [`LogDump::unsure`].
pub fn dump(files: &NodeFiles, committed: Option<u64>) -> LogDump {
    let mut terms: Vec<(u64, u64)> = Vec::new();
    for entry in &files.entries {
        if terms.last().is_none_or(|(term, _)| *term != entry.term) {
            terms.push((entry.term, entry.index));
        }
    }
    let keys = files.replayed.iter().flat_map(|replayed| &replayed.keys);
    LogDump {
        vote_term: files.vote.map_or(0, |vote| vote.term),
        // The vote of term 0 comes from the initial membership and names no candidate.
        voted_for: files
            .vote
            .filter(|vote| vote.term > 0)
            .map(|vote| vote.voted_for),
        elected: files.vote.is_some_and(|vote| vote.elected),
        committed: files
            .mark
            .and_then(|mark| mark.committed)
            .map(|(_, index)| index),
        first: files.first(),
        terms,
        hashes: files.entries.iter().map(|entry| entry.hash).collect(),
        unsure: keys
            .filter(|(index, _)| Some(*index) > committed)
            .map(|(_, key)| key.clone())
            .collect(),
        torn: files.torn,
    }
}

/// Records the log dump of a stopped node. Also records its queues up to index `committed` as
/// drains of the pseudo-node `{node}:files`. If the log reaches `committed`, these are final
/// drains, which must contain every acknowledged message.
pub fn record(
    recorder: &Recorder,
    node: &str,
    files: &NodeFiles,
    topics: &[(&str, i32)],
    committed: Option<u64>,
) {
    recorder.dump(node, dump(files, committed));
    let Some(upto) = committed else { return };
    let name = format!("{node}:files");
    for (topic, queues) in topics {
        for q in 0..*queues {
            let Some(got) = files.queue(topic, q, upto) else {
                continue;
            };
            let call = Call::Drain {
                topic: (*topic).to_owned(),
                q,
                node: name.clone(),
                last: files.last() >= Some(upto),
            };
            let op = recorder.invoke(&name, call);
            let max = got.last().map_or(0, |last| last.off + 1);
            recorder.complete(&name, op, What::Ok(Reply::Drain { got, min: 0, max }));
        }
    }
}

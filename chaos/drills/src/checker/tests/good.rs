//! A valid history for the checker's tests, and helpers that mutate it.
//!
//! `good.jsonl` is a shortened recording of `chaos run leader-kill`. It keeps one queue with every
//! third message and all retried messages, the consumer offsets of the first seconds, and a tenth
//! of the observations with only the values that the checker reads.

use std::collections::BTreeMap;

use crate::history::{Call, Event, FaultResult, Got, LogDump, Reply, What};

pub type Table = BTreeMap<String, String>;

pub struct History(pub Vec<Event>);

pub fn good() -> History {
    let lines = include_str!("good.jsonl").lines();
    History(
        lines
            .map(|line| serde_json::from_str(line).expect("an event"))
            .collect(),
    )
}

pub fn is_ok(event: &Event) -> bool {
    matches!(event.what, What::Ok(Reply::Send { .. }))
}

pub fn set(table: &mut Table, name: &str, value: impl ToString) {
    table.insert(name.to_owned(), value.to_string());
}

pub fn number(table: &Table, name: &str) -> u64 {
    table[name].parse().expect("a number")
}

pub fn start(fault: &str, args: &[(&str, &str)], result: FaultResult) -> What {
    let args = args
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    What::Start {
        fault: fault.to_owned(),
        args: args.collect(),
        result,
    }
}

pub fn end(fault: &str) -> What {
    let fault = fault.to_owned();
    What::End { fault }
}

impl History {
    /// Returns the index of the last matching event.
    pub fn last(&self, is: impl Fn(&Event) -> bool) -> usize {
        self.0.iter().rposition(is).expect("such an event")
    }

    pub fn first(&self, is: impl Fn(&Event) -> bool) -> usize {
        self.0.iter().position(is).expect("such an event")
    }

    /// Returns the time and the index of the heal event.
    pub fn healing(&self) -> (u64, usize) {
        let at = self.first(|event| event.what == What::Heal);
        (self.0[at].t, at)
    }

    /// Inserts an event before the event at index `at`, with the same time.
    pub fn insert(&mut self, at: usize, what: What) {
        let (t, op) = (self.0[at].t, 1 << 40);
        let a = "nem".to_owned();
        self.0.insert(at, Event { t, a, op, what });
    }

    /// Appends an event `seconds` after the last event.
    pub fn push(&mut self, seconds: u64, what: What) {
        let last = self.0.len() - 1;
        self.insert(last, what);
        self.0.swap(last, last + 1);
        self.0[last + 1].t += seconds * 1_000_000_000;
    }

    pub fn remove(&mut self, is: impl Fn(&What) -> bool) {
        self.0.retain(|event| !is(&event.what));
    }

    /// Removes the matching operations and their outcomes.
    pub fn remove_calls(&mut self, is: impl Fn(&Call) -> bool) {
        let ops = self.ops(is);
        self.0.retain(|event| !ops.contains_key(&event.op));
    }

    /// Returns the matching operations, by operation id.
    pub fn ops(&self, is: impl Fn(&Call) -> bool) -> BTreeMap<u64, Call> {
        let calls = self.0.iter().filter_map(|event| match &event.what {
            What::Invoke(call) if is(call) => Some((event.op, call.clone())),
            _ => None,
        });
        calls.collect()
    }

    /// Returns the index of the last successful response to a matching operation.
    pub fn last_answer(&self, is: impl Fn(&Call) -> bool) -> usize {
        let ops = self.ops(is);
        self.last(|event| ops.contains_key(&event.op) && matches!(event.what, What::Ok(_)))
    }

    /// Changes the drained records of the node `of`, or of all nodes if `of` is empty.
    pub fn drains(&mut self, of: &str, mut change: impl FnMut(&mut Vec<Got>, &mut i64)) {
        let ops = self
            .ops(|call| matches!(call, Call::Drain { node, .. } if of.is_empty() || node == of));
        for event in &mut self.0 {
            match &mut event.what {
                What::Ok(Reply::Drain { got, max, .. }) if ops.contains_key(&event.op) => {
                    change(got, max);
                }
                _ => {}
            }
        }
    }

    /// Returns the index of a node's last observation.
    pub fn last_view(&self, of: &str) -> usize {
        self.last(|event| matches!(&event.what, What::Obs { node, .. } if node == of))
    }

    pub fn table(&mut self, at: usize) -> &mut Table {
        match &mut self.0[at].what {
            What::Obs { table, .. } => table,
            other => panic!("{other:?} is not an observation"),
        }
    }

    /// Changes all observations from index `from` onwards.
    pub fn views(&mut self, from: usize, mut change: impl FnMut(&str, &mut Table)) {
        for event in &mut self.0[from..] {
            if let What::Obs { node, table } = &mut event.what {
                change(node, table);
            }
        }
    }

    /// Restarts a node after its last observation, and repeats that observation with `change`
    /// applied.
    pub fn restart(&mut self, node: &str, change: impl Fn(&mut Table)) {
        let last = self.last_view(node);
        let mut again = self.0[last].clone();
        let What::Obs { table, .. } = &mut again.what else {
            unreachable!()
        };
        set(table, "bootTimestamp", "another");
        change(table);
        // The checker trusts the applied position only from the second observation on.
        self.0.splice(last + 1..last + 1, [again.clone(), again]);
        let node = node.to_owned();
        self.insert(last + 1, What::Boot { node });
    }

    pub fn dump(&mut self, of: &str) -> &mut LogDump {
        let dumps = self.0.iter_mut().filter_map(|event| match &mut event.what {
            What::Dump { node, log } if node == of => Some(log),
            _ => None,
        });
        dumps.last().expect("a dump")
    }

    /// Removes the last entries of a dumped log.
    pub fn cut(&mut self, node: &str, entries: usize) {
        let log = self.dump(node);
        log.hashes.truncate(log.hashes.len() - entries);
        let end = log.first + log.hashes.len() as u64;
        log.terms.retain(|(_, first)| *first < end);
    }
}

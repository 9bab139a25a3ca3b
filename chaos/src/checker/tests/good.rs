//! A good history for the checker's own tests, and the hands to change it with.
//!
//! `good.jsonl` is what `chaos run leader-kill` recorded, cut down: one queue with every third message and all that were
//! retried, offsets of the first seconds, a tenth of the observations with the figures that the checker reads.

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
    table[name].parse().expect("a figure")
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
    /// Place of the last event of a kind.
    pub fn last(&self, is: impl Fn(&Event) -> bool) -> usize {
        self.0.iter().rposition(is).expect("such an event")
    }

    pub fn first(&self, is: impl Fn(&Event) -> bool) -> usize {
        self.0.iter().position(is).expect("such an event")
    }

    /// Time and place of the healing.
    pub fn healing(&self) -> (u64, usize) {
        let at = self.first(|event| event.what == What::Heal);
        (self.0[at].t, at)
    }

    /// Puts something in front of the event at a place, at the same time.
    pub fn insert(&mut self, at: usize, what: What) {
        let (t, op) = (self.0[at].t, 1 << 40);
        let a = "nem".to_owned();
        self.0.insert(at, Event { t, a, op, what });
    }

    /// Adds something so many seconds after the last event.
    pub fn push(&mut self, seconds: u64, what: What) {
        let last = self.0.len() - 1;
        self.insert(last, what);
        self.0.swap(last, last + 1);
        self.0[last + 1].t += seconds * 1_000_000_000;
    }

    pub fn remove(&mut self, is: impl Fn(&What) -> bool) {
        self.0.retain(|event| !is(&event.what));
    }

    /// Removes operations with all that became of them.
    pub fn remove_calls(&mut self, is: impl Fn(&Call) -> bool) {
        let ops = self.ops(is);
        self.0.retain(|event| !ops.contains_key(&event.op));
    }

    /// Operations of a kind, by number.
    pub fn ops(&self, is: impl Fn(&Call) -> bool) -> BTreeMap<u64, Call> {
        let calls = self.0.iter().filter_map(|event| match &event.what {
            What::Invoke(call) if is(call) => Some((event.op, call.clone())),
            _ => None,
        });
        calls.collect()
    }

    /// Place of the last successful end of an operation of a kind.
    pub fn last_answer(&self, is: impl Fn(&Call) -> bool) -> usize {
        let ops = self.ops(is);
        self.last(|event| ops.contains_key(&event.op) && matches!(event.what, What::Ok(_)))
    }

    /// Changes what drains of a node have read; of all nodes and their files where none is named.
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

    /// Place of the last observation of a node.
    pub fn last_view(&self, of: &str) -> usize {
        self.last(|event| matches!(&event.what, What::Obs { node, .. } if node == of))
    }

    pub fn table(&mut self, at: usize) -> &mut Table {
        match &mut self.0[at].what {
            What::Obs { table, .. } => table,
            other => panic!("{other:?} is no observation"),
        }
    }

    /// Changes all observations from a place on.
    pub fn views(&mut self, from: usize, mut change: impl FnMut(&str, &mut Table)) {
        for event in &mut self.0[from..] {
            if let What::Obs { node, table } = &mut event.what {
                change(node, table);
            }
        }
    }

    /// Starts a node anew behind its last observation; it then says the same again, but for `change`.
    pub fn restart(&mut self, node: &str, change: impl Fn(&mut Table)) {
        let last = self.last_view(node);
        let mut again = self.0[last].clone();
        let What::Obs { table, .. } = &mut again.what else {
            unreachable!()
        };
        set(table, "bootTimestamp", "another");
        change(table);
        // What was applied is told for certain only by the second one.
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

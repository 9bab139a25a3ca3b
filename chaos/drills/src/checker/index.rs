//! An index of the client operations in a history, shared by all checks. It pairs each invocation
//! with its outcome, groups send attempts by message key, and lists all records read.

use std::collections::{BTreeMap, HashMap};

use crate::history::{Call, Event, FaultResult, Got, KEPT, MAJORITY, QUORUM_LOSS, Reply, What};

/// A queue: topic and queue id.
pub type Queue<'a> = (&'a str, i32);

/// The outcome of an operation.
#[derive(Clone, Copy, Debug)]
pub enum End<'a> {
    Ok(&'a Reply),
    Fail {
        code: i32,
        remark: &'a str,
    },
    Info {
        code: Option<i32>,
        why: &'a str,
    },
    /// The history ends before the operation completes.
    Open,
}

/// An operation with its outcome.
#[derive(Clone, Copy, Debug)]
pub struct Op<'a> {
    pub id: u64,
    pub actor: &'a str,
    pub call: &'a Call,
    pub invoke: u64,
    /// Completion time in nanoseconds since the history began, or `u64::MAX` if the operation is
    /// still open.
    pub done: u64,
    pub end: End<'a>,
}

/// An acknowledgement of a send.
#[derive(Clone, Copy, Debug)]
pub struct Ack<'a> {
    pub queue: Queue<'a>,
    pub off: i64,
    pub pos: Option<i64>,
}

impl<'a> Op<'a> {
    /// Returns the acknowledged location, if this operation is an acknowledged send.
    pub fn ack(&self) -> Option<Ack<'a>> {
        let Call::Send { topic, .. } = self.call else {
            return None;
        };
        match self.end {
            End::Ok(Reply::Send { q, off, pos, .. }) => Some(Ack {
                queue: (topic, *q),
                off: *off,
                pos: *pos,
            }),
            _ => None,
        }
    }

    pub fn failed(&self) -> bool {
        matches!(self.end, End::Fail { .. })
    }
}

/// A message with all attempts to send it.
#[derive(Debug)]
pub struct Message<'a> {
    pub key: &'a str,
    pub topic: &'a str,
    pub hash: u64,
    pub attempts: Vec<Op<'a>>,
}

impl Message<'_> {
    /// Returns the start of the first attempt that may have stored the message, or `None` if all
    /// attempts were refused.
    pub fn first_invoke(&self) -> Option<u64> {
        self.attempts
            .iter()
            .filter(|attempt| !attempt.failed())
            .map(|attempt| attempt.invoke)
            .min()
    }

    /// Returns whether any attempt could have stored the message in `queue`.
    pub fn meant_for(&self, queue: Queue<'_>) -> bool {
        self.topic == queue.0
            && self.attempts.iter().any(|attempt| match attempt.call {
                Call::Send { q, .. } => *q < 0 || *q == queue.1,
                _ => false,
            })
    }
}

/// A record returned by a pull or a drain.
#[derive(Clone, Copy, Debug)]
pub struct Seen<'a> {
    pub queue: Queue<'a>,
    pub got: &'a Got,
    pub node: &'a str,
    pub op: u64,
    pub done: u64,
}

/// A complete read of a queue.
#[derive(Clone, Copy, Debug)]
pub struct Drain<'a> {
    pub queue: Queue<'a>,
    pub node: &'a str,
    pub invoke: u64,
    pub last: bool,
    pub got: &'a [Got],
    pub min: i64,
    pub max: i64,
}

/// An interval in which a fault was active. `end` is `u64::MAX` if the fault never ended.
#[derive(Clone, Copy, Debug)]
pub struct Fault<'a> {
    pub name: &'a str,
    /// Whether a majority of the nodes stayed connected and healthy.
    pub kept_majority: bool,
    installed: bool,
    pub start: u64,
    pub end: u64,
}

/// The indexed client operations and faults of a history.
#[derive(Debug, Default)]
pub struct Index<'a> {
    pub messages: Vec<Message<'a>>,
    by_key: HashMap<&'a str, usize>,
    pub seen: Vec<Seen<'a>>,
    pub drains: Vec<Drain<'a>>,
    /// All operations except sends, in invocation order.
    pub reads: Vec<Op<'a>>,
    /// The faults that were successfully injected.
    pub faults: Vec<Fault<'a>>,
    /// Time of the last event, in nanoseconds since the history began.
    pub end: u64,
}

impl<'a> Index<'a> {
    pub fn build(events: &'a [Event]) -> Index<'a> {
        let mut index = Index {
            end: events.iter().map(|event| event.t).max().unwrap_or(0),
            ..Index::default()
        };
        for op in join(events) {
            match op.call {
                Call::Send {
                    topic, key, hash, ..
                } => index.add_attempt(topic, key, *hash, op),
                _ => index.add_read(op),
            }
        }
        index.faults = faults(events);
        index
    }

    /// Returns the intervals without a majority.
    pub fn losses(&self) -> impl Iterator<Item = &Fault<'a>> {
        self.faults.iter().filter(|fault| fault.name == QUORUM_LOSS)
    }

    pub fn message(&self, key: &str) -> Option<&Message<'a>> {
        self.by_key.get(key).map(|at| &self.messages[*at])
    }

    pub fn sends(&self) -> impl Iterator<Item = &Op<'a>> {
        self.messages.iter().flat_map(|message| &message.attempts)
    }

    fn add_attempt(&mut self, topic: &'a str, key: &'a str, hash: u64, op: Op<'a>) {
        let at = *self.by_key.entry(key).or_insert_with(|| {
            self.messages.push(Message {
                key,
                topic,
                hash,
                attempts: Vec::new(),
            });
            self.messages.len() - 1
        });
        let message = &mut self.messages[at];
        assert!(
            message.topic == topic && message.hash == hash,
            "the workload sent two different messages with the key {key}"
        );
        message.attempts.push(op);
    }

    fn add_read(&mut self, op: Op<'a>) {
        self.reads.push(op);
        let (queue, node, got): (Queue<'a>, &str, &'a [Got]) = match (op.call, op.end) {
            (Call::Pull { topic, q, node, .. }, End::Ok(Reply::Pull { got, .. })) => {
                ((topic, *q), node, got)
            }
            (
                Call::Drain {
                    topic,
                    q,
                    node,
                    last,
                },
                End::Ok(Reply::Drain { got, min, max }),
            ) => {
                self.drains.push(Drain {
                    queue: (topic, *q),
                    node,
                    invoke: op.invoke,
                    last: *last,
                    got,
                    min: *min,
                    max: *max,
                });
                ((topic, *q), node, got)
            }
            _ => return,
        };
        self.seen.extend(got.iter().map(|got| Seen {
            queue,
            got,
            node,
            op: op.id,
            done: op.done,
        }));
    }
}

/// Pairs invocations with their outcomes, in invocation order.
fn join(events: &[Event]) -> Vec<Op<'_>> {
    let mut ops: Vec<Op<'_>> = Vec::new();
    let mut open: HashMap<u64, usize> = HashMap::new();
    for event in events {
        let end = match &event.what {
            What::Invoke(call) => {
                open.insert(event.op, ops.len());
                ops.push(Op {
                    id: event.op,
                    actor: &event.a,
                    call,
                    invoke: event.t,
                    done: u64::MAX,
                    end: End::Open,
                });
                continue;
            }
            What::Ok(reply) => End::Ok(reply),
            What::Fail { code, remark } => End::Fail {
                code: *code,
                remark,
            },
            What::Info { code, why } => End::Info { code: *code, why },
            _ => continue,
        };
        if let Some(at) = open.remove(&event.op) {
            ops[at].end = end;
            ops[at].done = event.t;
        }
    }
    ops
}

fn faults(events: &[Event]) -> Vec<Fault<'_>> {
    let mut faults: Vec<Fault<'_>> = Vec::new();
    for event in events {
        match &event.what {
            What::Start {
                fault,
                args,
                result,
            } => faults.push(Fault {
                name: fault,
                kept_majority: args.get(MAJORITY).is_some_and(|value| value == KEPT),
                installed: *result == FaultResult::Installed,
                start: event.t,
                end: u64::MAX,
            }),
            What::End { fault } => {
                let is_open = |open: &&mut Fault<'_>| open.name == fault && open.end == u64::MAX;
                if let Some(open) = faults.iter_mut().rfind(is_open) {
                    open.end = event.t;
                }
            }
            _ => {}
        }
    }
    faults.retain(|fault| fault.installed);
    faults
}

/// A running maximum per group (a queue or a node). It returns the highest value among all entries
/// whose key, usually a time, is below a given key.
#[derive(Debug)]
pub struct Highest<G, K, V> {
    /// For each group, the keys at which the highest value rises, with that value. Sorted by key.
    steps: BTreeMap<G, Vec<(K, V)>>,
}

impl<G: Ord, K: Ord + Copy, V: Ord + Copy> Highest<G, K, V> {
    pub fn build(all: impl Iterator<Item = (G, K, V)>) -> Highest<G, K, V> {
        let mut steps: BTreeMap<G, Vec<(K, V)>> = BTreeMap::new();
        for (group, key, value) in all {
            steps.entry(group).or_default().push((key, value));
        }
        for steps in steps.values_mut() {
            steps.sort_unstable();
            let mut highest = None;
            steps.retain(|(_, value)| {
                let higher = Some(*value) > highest;
                highest = highest.max(Some(*value));
                higher
            });
        }
        Highest { steps }
    }

    pub fn before(&self, group: &G, key: K) -> Option<V> {
        let steps = self.steps.get(group)?;
        let before = steps.partition_point(|(each, _)| *each < key);
        before.checked_sub(1).map(|last| steps[last].1)
    }
}

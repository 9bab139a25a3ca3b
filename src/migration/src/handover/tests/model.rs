//! A seeded simulation of the ordered move of one topic.
//!
//! The decisions are the real ones. The servers, the clients and the requests of the command are
//! modelled, so keep [`World::command`] in step with `ordered.rs`. Each request takes one
//! tick, in which all other parties act. A kill also stands for a failed request or a lost
//! response, after which the command discards its state too.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::evidence::{Consumption, Reader};
use crate::handover::{Handover, HandoverStep, Pause, QuietPeriod, Reading, ReplicaFence};
use crate::pin::{Listing, QueueList};

const SEEDS: u64 = 200;
/// The indexes of the broker groups.
const OLD: usize = 0;
const NEW: usize = 1;
const THIRD: usize = 2;
const GROUPS: [&str; 3] = ["a", "a2", "b"];
const REPLICAS: [&str; 3] = ["n0", "n1", "n2"];
const CONSUMERS: [&str; 2] = ["a", "b"];
const KEYS: usize = 2;
/// The quiet time in ticks, and the longest time for which a send is in flight.
const QUIET: usize = 60;
/// The number of requests in which an undisturbed command must finish.
const REQUESTS_MAX: usize = 3000;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bug {
    NoQuietTime,
    IgnoresDispatch,
    IgnoresOneConsumer,
    UndoDoesNotDrain,
    /// Relies on the routes, and never sets `order=true`.
    NoMark,
    /// Takes the leader's mark as proof that an earlier command has marked the followers.
    MarksOnce,
    NoSecondFence,
    IgnoresEarlyOpening,
    /// Treats the topic as if no third group had it.
    NoPin,
    /// Reads and stores the list only at the first name server.
    PinsOneServer,
    /// Leaves the source in the list.
    NoSecondPin,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Violation {
    /// The first delivery of a message preceded that of an earlier message of its key.
    Reordered,
    /// An acknowledged message was not delivered before the source was shut down.
    Lost,
    /// The last repetition was refused, did not end, or left a producer paused.
    Unfinished,
}

/// The command was killed, or has refused to continue.
struct Stopped;

#[derive(Clone, Copy)]
struct Message {
    key: usize,
    number: usize,
}

/// The only queue of the topic in one broker group.
#[derive(Default)]
struct Queue {
    log: Vec<Message>,
    offsets: [usize; CONSUMERS.len()],
    is_stalled: [bool; CONSUMERS.len()],
    is_shut_down: bool,
}

#[derive(Clone, Copy, Default)]
struct Replica {
    fence: ReplicaFence,
    /// The number of messages in its log. A follower catches up only when it is elected.
    stored: usize,
    /// The number of messages that its queue shows.
    dispatched: usize,
}

#[derive(Clone, Default)]
struct NameServer {
    listing: Listing,
    lists_new: bool,
    old_leader: usize,
}

/// The producer of one key. It repeats each send until the send is acknowledged.
#[derive(Clone, Copy, Default)]
struct Producer {
    /// The broker group in its last route with write queues.
    target: usize,
    acknowledged: usize,
    /// The broker group that has admitted a send, and the tick at which the send is stored.
    in_flight: Option<(usize, usize)>,
}

#[derive(Default)]
struct World {
    bug: Option<Bug>,
    random: u64,
    now: usize,
    kill_at: usize,
    /// The tick at which another tool opens the topic in the new group.
    update_at: Option<usize>,
    has_elections: bool,
    replicas: [Replica; REPLICAS.len()],
    leader: usize,
    is_new_open: bool,
    /// Whether a third group has the topic.
    is_shared: bool,
    queues: [Queue; GROUPS.len()],
    name_servers: [NameServer; 2],
    producers: [Producer; KEYS],
    /// The number of distinct messages that each consumer group has received, by key.
    delivered: [[usize; KEYS]; CONSUMERS.len()],
    is_reordered: bool,
}

fn time(ticks: usize) -> Duration {
    Duration::from_millis(ticks as u64)
}

/// The servers and the clients.
impl World {
    fn new(seed: u64, bug: Option<Bug>) -> World {
        let mut world = World {
            bug,
            random: seed,
            is_shared: seed % 2 == 1,
            ..World::default()
        };
        for server in 0..2 {
            world.name_servers[server].listing.is_enabled = Some(false);
            world.register(server);
        }
        for key in 0..KEYS {
            world.refresh_route(key);
        }
        world
    }

    fn register(&mut self, server: usize) {
        let offers = [
            !self.replicas[self.leader].fence.is_read_only,
            self.is_new_open,
            self.is_shared,
        ];
        let writers = GROUPS.into_iter().zip(offers).filter(|(_, offers)| *offers);
        let server = &mut self.name_servers[server];
        server.listing.live = QueueList(writers.map(|(name, _)| (name.to_string(), 1)).collect());
        server.old_leader = self.leader;
    }

    fn refresh_route(&mut self, key: usize) {
        let server = self.below(2);
        let listing = &self.name_servers[server].listing;
        let QueueList(list) = listing.pinned().unwrap_or(&listing.live);
        if let Some(place) = key.checked_rem(list.len()) {
            self.producers[key].target = GROUPS
                .iter()
                .position(|name| *name == list[place].0)
                .unwrap();
        }
    }

    /// Returns a random number below `bound`, from Knuth's MMIX generator.
    fn below(&mut self, bound: usize) -> usize {
        let product = self.random.wrapping_mul(6_364_136_223_846_793_005);
        self.random = product.wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) as usize % bound
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    fn tick(&mut self) {
        self.now += 1;
        self.is_new_open |= self.update_at == Some(self.now);
        if self.has_elections && self.one_in(80) {
            let replica = self.below(REPLICAS.len());
            self.elect(replica);
        }
        if self.one_in(6) {
            let server = self.below(2);
            self.register(server);
            self.name_servers[server].lists_new = true;
        }
        for key in 0..KEYS {
            self.produce(key);
        }
        self.replicas[self.leader].stored = self.queues[OLD].log.len();
        if self.one_in(30) {
            for replica in &mut self.replicas {
                replica.dispatched = replica.stored;
            }
        }
        let group = self.below(2 + usize::from(self.is_shared));
        let consumer = self.below(CONSUMERS.len());
        self.consume(group, consumer);
    }

    fn wait(&mut self, ticks: usize) {
        for _ in 0..ticks {
            self.tick();
        }
    }

    /// Changes the leader of the old group, which loses the latest consumer offsets.
    fn elect(&mut self, replica: usize) {
        self.leader = replica;
        for offset in &mut self.queues[OLD].offsets {
            *offset = offset.saturating_sub(2);
        }
    }

    fn produce(&mut self, key: usize) {
        if self.one_in(20) {
            self.refresh_route(key);
        }
        let mut producer = self.producers[key];
        let fence = self.replicas[self.leader].fence;
        let accepts = [
            !(fence.is_marked && fence.is_read_only),
            self.is_new_open,
            true,
        ];
        match producer.in_flight {
            Some((group, due)) if due <= self.now => {
                let number = producer.acknowledged;
                self.queues[group].log.push(Message { key, number });
                producer.in_flight = None;
                // Some responses are lost.
                producer.acknowledged += usize::from(!self.one_in(8));
            }
            None if accepts[producer.target] => {
                let delay = if self.one_in(4) { QUIET } else { 2 };
                producer.in_flight = Some((producer.target, self.now + delay));
            }
            _ => {}
        }
        self.producers[key] = producer;
    }

    /// Returns the end of a group's queue. `replica` applies only to the old group.
    fn end(&self, group: usize, replica: usize) -> usize {
        match group {
            OLD => self.replicas[replica].dispatched,
            _ => self.queues[group].log.len(),
        }
    }

    fn consume(&mut self, group: usize, consumer: usize) {
        let toggles = self.one_in(15);
        let end = self.end(group, self.leader);
        let queue = &mut self.queues[group];
        queue.is_stalled[consumer] ^= toggles;
        if queue.is_stalled[consumer] || queue.is_shut_down {
            return;
        }
        while queue.offsets[consumer] < end {
            let message = queue.log[queue.offsets[consumer]];
            let next = &mut self.delivered[consumer][message.key];
            self.is_reordered |= message.number > *next;
            *next += usize::from(message.number == *next);
            queue.offsets[consumer] += 1;
        }
    }
}

/// The command.
impl World {
    fn has(&self, bug: Bug) -> bool {
        self.bug == Some(bug)
    }

    fn request(&mut self) -> Result<(), Stopped> {
        self.tick();
        if self.now < self.kill_at {
            Ok(())
        } else {
            Err(Stopped)
        }
    }

    /// Returns the old replicas with the leader first, once a name server lists the true leader.
    fn find_replicas(&mut self) -> Result<[usize; 3], Stopped> {
        loop {
            self.request()?;
            if self.name_servers[0].old_leader == self.leader {
                return Ok([0, 1, 2].map(|at: usize| (self.leader + at) % REPLICAS.len()));
            }
        }
    }

    fn survey(&mut self, replicas: [usize; 3]) -> Result<Handover, Stopped> {
        let mut state = Handover {
            old_name: GROUPS[OLD].into(),
            new_name: GROUPS[NEW].into(),
            queues: 1,
            old_peers: REPLICAS.len(),
            ..Handover::default()
        };
        for replica in replicas {
            self.request()?;
            let mut fence = self.replicas[replica].fence;
            fence.is_marked |= self.has(Bug::NoMark);
            state.old.push(fence);
        }
        self.request()?;
        state.is_new_open = self.is_new_open;
        for at in [0_usize, 1] {
            self.request()?;
            let NameServer {
                mut listing,
                lists_new,
                ..
            } = self.name_servers[at].clone();
            if self.has(Bug::NoPin) {
                listing.live = listing.live.without(&[GROUPS[THIRD]]);
            }
            if self.has(Bug::PinsOneServer) {
                listing = Listing {
                    live: listing.live,
                    ..self.name_servers[0].listing.clone()
                };
            }
            state.listings.push(listing);
            state.is_new_unlisted |= !lists_new;
        }
        Ok(state)
    }

    fn consumption(&mut self, group: usize, replica: usize) -> Result<Consumption, Stopped> {
        let mut found = Consumption::default();
        self.request()?;
        for (name, offset) in CONSUMERS.into_iter().zip(self.queues[group].offsets) {
            let offsets = BTreeMap::from([(0, offset as i64)]);
            found.offsets.insert(Reader::group(name), offsets);
        }
        self.request()?;
        found.queues.insert(0, 0..self.end(group, replica) as i64);
        Ok(found)
    }

    fn pin(&mut self, entry: &QueueList) -> Result<(), Stopped> {
        for server in 0..2 - usize::from(self.has(Bug::PinsOneServer)) {
            self.request()?;
            self.name_servers[server].listing.entry = Some(entry.clone());
            self.request()?;
            self.name_servers[server].listing.is_enabled = Some(true);
        }
        Ok(())
    }

    /// Closes the old group with the leader last, or opens it with the leader first.
    fn set_read_only(&mut self, mut replicas: [usize; 3], is_on: bool) -> Result<(), Stopped> {
        if is_on {
            replicas.reverse();
        }
        for replica in replicas {
            self.request()?;
            self.replicas[replica].fence.is_read_only = is_on;
        }
        Ok(())
    }

    /// Moves the topic away from the group `source`, unless it is killed after `requests`.
    fn command(&mut self, source: usize, requests: usize) -> Result<(), Stopped> {
        self.kill_at = self.now + requests;
        let is_undo = source == NEW;
        let quiet_time = time(if self.has(Bug::NoQuietTime) { 0 } else { QUIET });
        let mut period = QuietPeriod::default();
        let mut pause = Pause::default();
        loop {
            let asked = time(self.now);
            let replicas = self.find_replicas()?;
            self.request()?;
            let leader = self.replicas[replicas[0]];
            let is_dispatched = is_undo || leader.dispatched == leader.stored;
            let mut state = self.survey(replicas)?;
            let now = self.consumption(source, replicas[0])?;
            let reading = Reading {
                leader: if is_undo {
                    "new"
                } else {
                    REPLICAS[replicas[0]]
                },
                time: asked..time(self.now),
                is_fenced: state.is_fenced(is_undo),
                is_dispatched: is_dispatched || self.has(Bug::IgnoresDispatch),
                queues: &now.queues,
            };
            period.observe(&reading, quiet_time);
            let is_abandoned = |name: &str| self.has(Bug::IgnoresOneConsumer) && name == "b";
            state.is_drained = period.is_drained(&now, is_abandoned);
            let step = if is_undo {
                state.is_drained |= self.has(Bug::UndoDoesNotDrain);
                state.backward().map_err(|_| Stopped)?
            } else {
                if !self.has(Bug::IgnoresEarlyOpening) {
                    pause.observe(&state).map_err(|_| Stopped)?;
                }
                state.forward().map_err(|_| Stopped)?
            };
            match step {
                HandoverStep::Pin if self.has(Bug::NoSecondPin) && state.is_fenced(is_undo) => {}
                HandoverStep::Pin => self.pin(&state.pin(is_undo).unwrap().entry)?,
                HandoverStep::Mark if self.has(Bug::MarksOnce) && leader.fence.is_marked => {}
                HandoverStep::Mark => {
                    for replica in replicas {
                        self.request()?;
                        self.replicas[replica].fence.is_marked = true;
                    }
                }
                HandoverStep::Close if !is_undo => self.set_read_only(replicas, true)?,
                HandoverStep::Close | HandoverStep::Open => {
                    self.request()?;
                    self.is_new_open = step == HandoverStep::Open;
                }
                HandoverStep::AwaitRoutes | HandoverStep::AwaitConsumers => {}
                HandoverStep::Done => return self.set_read_only(replicas, !is_undo),
            }
        }
    }

    /// Restarts a follower as writable during the later drain, and elects it after one poll.
    fn restart_follower(&mut self) -> Result<(), Stopped> {
        let replicas = self.find_replicas()?;
        self.replicas[replicas[1]].fence.is_read_only = false;
        if self.survey(replicas)?.has_lost_fence() && !self.has(Bug::NoSecondFence) {
            self.set_read_only(replicas, true)?;
        }
        self.elect(replicas[1]);
        self.wait(2 * QUIET);
        Ok(())
    }
}

/// Runs some commands in either direction under faults, and then one command to its end.
fn simulate(seed: u64, bug: Option<Bug>) -> Result<(), Violation> {
    let mut world = World::new(seed, bug);
    world.has_elections = true;
    for _ in 0..world.below(6) {
        let pause = world.below(40);
        world.wait(pause);
        let source = if world.one_in(3) { NEW } else { OLD };
        let limit = if world.one_in(2) { 32 } else { 400 };
        let requests = world.below(limit);
        let _ = world.command(source, requests);
    }
    world.has_elections = false;
    let source = if world.one_in(3) { NEW } else { OLD };
    let mut outcome = world.command(source, REQUESTS_MAX);
    if outcome.is_ok() && source == OLD && world.one_in(3) {
        outcome = world.restart_follower();
    }
    if world.is_reordered {
        return Err(Violation::Reordered);
    }
    outcome.map_err(|_| Violation::Unfinished)?;

    // Each consumer group must receive all earlier messages and one more, without the source.
    world.queues[source].is_shut_down = true;
    let goals = world.producers.map(|producer| producer.acknowledged);
    for _ in 0..REQUESTS_MAX / 10 {
        world.wait(10);
        // A gap in the messages of a key can no longer be filled.
        if world.is_reordered {
            return Err(Violation::Lost);
        }
        let has_all = |counts: &[usize; KEYS]| (0..KEYS).all(|key| counts[key] > goals[key]);
        if world.delivered.iter().all(has_all) {
            return Ok(());
        }
    }
    Err(Violation::Unfinished)
}

#[test]
fn interrupted_moves_and_undos_keep_the_order_lose_nothing_and_finish() {
    for seed in 0..SEEDS {
        assert_eq!(simulate(seed, None), Ok(()), "seed {seed}");
    }
}

#[test]
fn each_deliberate_bug_violates_an_invariant() {
    for (bug, violation) in [
        (Bug::NoQuietTime, Violation::Lost),
        (Bug::IgnoresDispatch, Violation::Lost),
        (Bug::IgnoresOneConsumer, Violation::Reordered),
        (Bug::UndoDoesNotDrain, Violation::Lost),
        (Bug::NoMark, Violation::Reordered),
        (Bug::MarksOnce, Violation::Unfinished),
        (Bug::NoPin, Violation::Reordered),
        (Bug::PinsOneServer, Violation::Reordered),
        (Bug::NoSecondPin, Violation::Unfinished),
        (Bug::NoSecondFence, Violation::Reordered),
    ] {
        let is_found = (0..SEEDS).any(|seed| simulate(seed, Some(bug)) == Err(violation));
        assert!(is_found, "{bug:?} did not cause {violation:?}");
    }
}

#[test]
fn a_move_that_another_tool_has_reordered_does_not_succeed() {
    let hides_reordering = |seed, bug| {
        let mut world = World::new(seed, bug);
        world.update_at = Some(world.below(3 * QUIET));
        let outcome = world.command(OLD, REQUESTS_MAX);
        world.wait(2 * QUIET);
        outcome.is_ok() && world.is_reordered
    };
    for seed in 0..SEEDS {
        assert!(!hides_reordering(seed, None), "seed {seed}");
    }
    assert!((0..SEEDS).any(|seed| hides_reordering(seed, Some(Bug::IgnoresEarlyOpening))));
}

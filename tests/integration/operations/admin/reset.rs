//! `quorumlog group reset`: its preview, and the undo command that it prints.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use futures_util::future::join_all;
use proptest::collection::vec;
use proptest::prelude::{Strategy, prop_oneof};
use proptest::sample::select;
use proptest::strategy::ValueTree;
use proptest::test_runner::{Config, RngSeed, TestRunner};
use quorumlog_drills::wire::Popped;
use quorumlog_protocol::codes::request;

use super::{WITHIN, each, output, run};
use crate::common::prelude::*;
use crate::messaging::retention::{KEYS, displace};

const QUEUES: i32 = 3;
const CASES_PER_MODE: usize = 16;
const INVISIBLE: Duration = Duration::from_secs(3_600);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Mode {
    Pull,
    Pop,
    OrderlyPop,
}

/// The reaction of a consumer to a message.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Reaction {
    Acknowledge,
    Hold,
    Fail,
}

#[derive(Clone, Debug)]
enum Step {
    /// Sends a number of messages to a queue.
    Send(i32, usize),
    /// Receives at most one message for each reaction from a queue.
    Consume(i32, Vec<Reaction>),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let reaction = select(vec![Reaction::Acknowledge, Reaction::Hold, Reaction::Fail]);
    let send = (0..QUEUES, 1..8_usize).prop_map(|(queue, count)| Step::Send(queue, count));
    let consume = (0..QUEUES, vec(reaction, 1..5))
        .prop_map(|(queue, reactions)| Step::Consume(queue, reactions));
    vec(prop_oneof![send, consume], 2..14)
}

/// A consumer group, and a topic of the same name.
struct Group {
    name: String,
    mode: Mode,
    steps: Vec<Step>,
    sent: usize,
    /// The keys of the messages that the group must still receive.
    unacknowledged: BTreeSet<String>,
    held: Vec<Popped>,
}

impl Group {
    async fn create(to: &Connection, name: &str, mode: Mode, steps: &[Step]) -> Group {
        to.create_topic(&Topic::new(name, QUEUES)).await.unwrap();
        let settings = json!({"groupName": name}).to_string();
        call_ok(
            to,
            Frame::request(request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP).with_body(settings),
        )
        .await;
        let mut group = Group {
            name: name.to_string(),
            mode,
            steps: steps.to_vec(),
            sent: 0,
            unacknowledged: BTreeSet::new(),
            held: Vec::new(),
        };
        for step in steps {
            match step {
                Step::Send(queue, count) => group.send(to, *queue, *count).await,
                Step::Consume(queue, reactions) => group.consume(to, *queue, reactions).await,
            }
        }
        group
    }

    async fn send(&mut self, to: &Connection, queue: i32, count: usize) {
        for _ in 0..count {
            self.sent += 1;
            let key = format!("{}-{}", self.name, self.sent);
            put(to, &Message::new(&self.name, queue, &key, "body")).await;
            self.unacknowledged.insert(key);
        }
    }

    async fn consume(&mut self, to: &Connection, queue: i32, reactions: &[Reaction]) {
        match self.mode {
            Mode::Pull => self.pull(to, &self.name.clone(), queue, reactions).await,
            Mode::Pop | Mode::OrderlyPop => self.pop(to, queue, reactions).await,
        }
    }

    async fn pull(&mut self, to: &Connection, topic: &str, queue: i32, reactions: &[Reaction]) {
        let name = &self.name;
        let offset = to.consumer_offset(name, topic, queue).await.unwrap();
        let pull = Pull::new(name, topic, queue, offset.unwrap_or(0));
        for (record, reaction) in to.pull(&pull).await.unwrap().records.iter().zip(reactions) {
            match reaction {
                Reaction::Acknowledge => drop(self.unacknowledged.take(record.key().unwrap())),
                Reaction::Hold => return,
                Reaction::Fail => send_back(to, &SendBack::new(name, record, 1))
                    .await
                    .unwrap(),
            }
            let committed = to.commit_offset(name, topic, queue, record.offset + 1);
            committed.await.unwrap();
        }
    }

    async fn pop(&mut self, to: &Connection, queue: i32, reactions: &[Reaction]) {
        let request = Frame::pop(&self.name, &self.name, reactions.len(), INVISIBLE)
            .with("queueId", queue)
            .with("order", self.mode == Mode::OrderlyPop);
        let reply = to.request(request).await.unwrap();
        for (popped, reaction) in reply.popped(&self.name).unwrap().into_iter().zip(reactions) {
            match reaction {
                Reaction::Acknowledge => {
                    call_ok(to, popped.acknowledge()).await;
                    self.unacknowledged.remove(popped.record.key().unwrap());
                }
                Reaction::Hold => self.held.push(popped),
                Reaction::Fail => self.fail(to, &popped).await,
            }
        }
    }

    /// Ends the invisible time of a message, and waits until it can be retried.
    async fn fail(&self, to: &Connection, popped: &Popped) {
        let retry_topic = format!("%RETRY%{0}+{0}", self.name);
        let retries = async || to.max_offset(&retry_topic, 0).await.unwrap();
        let before = retries().await;
        call_ok(to, popped.hide_for(Duration::ZERO)).await;
        if self.mode == Mode::Pop {
            until("the retry is stored", async || retries().await > before).await;
        }
    }

    /// Consumes until no message is unacknowledged. Fails with the keys that do not arrive.
    async fn drain(&mut self, to: &Connection) -> Result<(), BTreeSet<String>> {
        for popped in &self.held {
            // The broker rejects the receipt if a reset has cancelled the delivery.
            code_of(to, popped.hide_for(Duration::ZERO)).await;
        }
        let all = [Reaction::Acknowledge; 32];
        let retry_topic = format!("%RETRY%{}", self.name);
        let round = async || {
            for queue in 0..QUEUES {
                self.consume(to, queue, &all).await;
            }
            if to.max_offset(&retry_topic, 0).await.unwrap() > 0 {
                self.pull(to, &retry_topic, 0, &all).await;
            }
            let missing = self.unacknowledged.clone();
            missing.is_empty().ok_or(missing)
        };
        retry(WITHIN, Duration::from_millis(100), round).await
    }
}

/// Confirms and runs the undo command in `printed`, in a shell with only this `NAMESRV_ADDR`.
fn undo(printed: &str, name_servers: &str) -> String {
    let (_, command) = printed.split_once("to undo: ").expect(printed);
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", &format!("{} --yes", command.trim_end())]);
    shell.env("PATH", Path::new(PROGRAM).parent().unwrap());
    shell.env("NAMESRV_ADDR", name_servers);
    shell.finish().into_result().expect(command)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs the executable"]
async fn the_undo_delivers_every_unacknowledged_message_after_a_failover() {
    let seed = std::env::var("TEST_SEED").map_or(1, |seed| seed.parse().unwrap());
    let mut runner = TestRunner::new(Config {
        rng_seed: RngSeed::Fixed(seed),
        ..Config::default()
    });
    let mut cluster = Cluster::start_with(Setup::default().with_slow_elections()).await;
    let to = cluster.connect_follower().await.with_timeout(WITHIN);
    let modes = [Mode::Pull, Mode::Pop, Mode::OrderlyPop].repeat(CASES_PER_MODE);
    let cases = modes.into_iter().enumerate().map(|(number, mode)| {
        let name = format!("{mode:?}{number}");
        let steps = steps().new_tree(&mut runner).unwrap().current();
        let to = &to;
        async move { Group::create(to, &name, mode, &steps).await }
    });
    let mut groups = join_all(cases).await;

    let targets = ["latest", "earliest"].into_iter().cycle();
    let resets = groups.iter().zip(targets).map(|(group, target)| {
        let words = format!("group reset {0} -t {0} --to {target} -y", group.name);
        run(&cluster, &words).unwrap()
    });
    let resets: Vec<_> = resets.collect();
    cluster.kill(&[cluster.leader().await]);
    cluster.restart_dead().await;
    for printed in &resets {
        undo(printed, &cluster.name_servers());
    }

    let to = cluster.connect_leader().await.with_timeout(WITHIN);
    let drained = join_all(groups.iter_mut().map(|group| group.drain(&to))).await;
    for (Group { steps, .. }, drained) in groups.iter().zip(drained) {
        assert_eq!(drained, Ok(()), "TEST_SEED={seed}: lost after {steps:?}");
    }
}

/// Starts a broker with the group `g`. Of the five messages in queue 0, the group holds the second,
/// and has acknowledged the first and the third. One message of queue 1 has failed.
async fn acknowledged_out_of_order(setup: Setup, mode: Mode) -> (Cluster, Group) {
    use Reaction::{Acknowledge, Fail, Hold};
    let cluster = Cluster::start_with(setup).await;
    let steps = [
        Step::Send(0, 5),
        Step::Consume(0, vec![Acknowledge, Hold, Acknowledge]),
        Step::Send(1, 3),
        Step::Consume(1, vec![Acknowledge, Fail]),
    ];
    let group = Group::create(&cluster.connect_leader().await, "g", mode, &steps).await;
    (cluster, group)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_preview_has_the_first_unacknowledged_offset_of_each_queue() {
    let (cluster, _) = acknowledged_out_of_order(Setup::single(), Mode::Pop).await;
    let row = |queue, from, to| {
        json!({
            "topic": "g", "queue": queue, "group_offset": from, "new_offset": to,
        })
    };
    let expected = json!([[row(0, 1, 5), row(1, 2, 3), row(2, 0, 0)]]);
    for target in ["--to latest", "--to-offsets 5,3,0"] {
        let words = format!("group reset g -t g {target} --dry-run");
        assert_eq!(each(&cluster, &words, "/queues"), expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_read_as_a_pop_group_starts_at_its_committed_offset() {
    for (mode, offsets) in [
        (Mode::OrderlyPop, json!([1, 2, 3, 4])),
        (Mode::Pop, json!([3, 4])),
    ] {
        let (cluster, _) = acknowledged_out_of_order(Setup::single(), mode).await;
        assert_eq!(each(&cluster, "read g -g g -q 0", "/offset"), offsets);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_undo_restores_the_messages_that_retention_has_left() {
    let setup = Setup::single().with_all(&KEYS);
    let setup = setup.with("brokerDeduplication", "false");
    let (cluster, mut group) = acknowledged_out_of_order(setup, Mode::Pull).await;
    let printed = run(&cluster, "group reset g --to latest -y").unwrap();
    let to = cluster.connect_leader().await;
    displace(&to).await;
    group.send(&to, 0, 2).await;
    run(&cluster, "group reset g --to latest -y").unwrap();
    let undone = undo(&printed, &cluster.name_servers());
    assert!(undone.contains("queue 0 starts at 5, not 1"), "{undone}");
    assert_eq!(to.consumer_offset("g", "g", 0).await, Ok(Some(5)));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_undo_works_after_the_topic_has_gained_queues() {
    let (cluster, _) = acknowledged_out_of_order(Setup::single(), Mode::Pull).await;
    let printed = run(&cluster, "group reset g --to latest -y").unwrap();
    cluster.create_topic("g", 5).await;
    let undone = undo(&printed, &cluster.name_servers());
    assert!(undone.contains("the queues from 3 on keep"), "{undone}");
    let to = cluster.connect_leader().await;
    assert_eq!(to.consumer_offset("g", "g", 0).await, Ok(Some(1)));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_undo_selects_the_same_servers_and_quotes_its_words() {
    let cluster = Cluster::start_with(Setup::single()).await;
    let to = cluster.connect_leader().await;
    Group::create(&to, "a|b", Mode::Pull, &[Step::Send(0, 2)]).await;
    for servers in [
        format!("--namesrv {0};{0}", cluster.name_servers()),
        format!("--broker {}", cluster.address(0)),
    ] {
        let reset = cli(&format!("group reset a|b -t a|b --to latest -y {servers}")).finish();
        let undone = undo(&reset.into_result().unwrap(), "127.0.0.1:1");
        assert!(undone.contains("lag changed from 0 to 2"), "{undone}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "runs the executable"]
async fn a_reset_that_fails_still_prints_the_undo() {
    let setup = Setup::default().with_slow_elections();
    let (mut cluster, _) = acknowledged_out_of_order(setup, Mode::Pull).await;
    cluster.kill(&cluster.followers().await);
    let servers = cluster.name_servers();
    let expected = format!("--topic g --namesrv '{servers}' --to-offsets 1,2,0");
    until_ok("the reset fails with an undo", async || {
        let failed = output(&cluster, "group reset g --to latest -y");
        let has_undo = failed.stderr.contains(&expected);
        has_undo.ok_or(failed)
    })
    .await;
}

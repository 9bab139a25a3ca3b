//! Ten times the input costs at most twenty times the work, for every request.
//!
//! Callgrind counts the instructions of a simulated node and its client. The fields, the entries and
//! the stored state grow together, so the product of any two of them grows a hundredfold.

mod shapes;

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::hint::black_box;
use std::process::Command;

use futures_util::future::join_all;
use quorumlog_protocol::codes::request;
use quorumlog_protocol::grpc;

use self::shapes::{Shape, Size};
use crate::common::grpc::{self as rpc, Client};
use crate::common::prelude::*;

const TEST: &str = "security::limits::work::the_work_of_each_request_grows_with_its_input";
/// The variable with the folder of a counted process. Its name is the size.
const FOLDER: &str = "WORK_FOLDER";
const GROWTH_MAX: u64 = 20;
/// The instructions of a periodic task that may fall into only one of two measurements.
const SLACK: u64 = 10_000_000;
const CONTROL: &str = "a quadratic loop";

/// Callgrind discards its count.
#[inline(never)]
fn start_of_count() {
    black_box(1);
}

/// Callgrind writes its count.
#[inline(never)]
fn end_of_count() {
    black_box(2);
}

async fn counted(names: &mut Vec<String>, name: String, work: impl Future<Output = ()>) {
    start_of_count();
    work.await;
    end_of_count();
    names.push(name);
}

/// Stores topics, groups, offsets, messages and members.
async fn fill(to: &Connection, size: Size) {
    let numbers = Vec::from_iter(0..size.entries());
    for some in numbers.chunks(50) {
        let add = async |number: &usize| {
            let name = format!("stored-{number}");
            let subject = quorumlog_chaos::requests::Subject {
                topic: name.clone(),
                group: name.clone(),
                client: name.clone(),
                ..shapes::subject()
            };
            for code in [17, 200, 15] {
                call_ok(to, subject.request(code)).await;
            }
            let member = [Consumer::new("g", &name, "*", 1)];
            if number.is_multiple_of(10) {
                to.heartbeat(&name, &[], &member).await.unwrap();
            }
            to.commit_offset("g", &name, 0, 0).await.unwrap();
            to.commit_offset(&name, "t", 0, 0).await.unwrap();
            put(to, &Message::new("t", 0, &name, "body")).await;
        };
        join_all(some.iter().map(add)).await;
    }
}

async fn grpc_calls(client: &Client, size: Size, names: &mut Vec<String>) {
    let filter = grpc::FilterExpression {
        r#type: grpc::FilterType::Tag.into(),
        expression: size.tags(),
    };
    let send = async {
        let message = |number| rpc::message("t", &format!("sent-{number}"), |_| ());
        let messages = (0..size.entries()).map(message).collect();
        let request = grpc::SendMessageRequest { messages };
        client.status("SendMessage", &request).await;
    };
    counted(names, "gRPC SendMessage".into(), send).await;
    let receive = async {
        let mut request = rpc::poll("g", "t");
        request.filter_expression = Some(filter.clone());
        client.try_receive(&request).await;
    };
    counted(names, "gRPC ReceiveMessage".into(), receive).await;
    let received = client.receive(&rpc::poll("receiver", "t")).await;
    let acknowledge = async {
        let entry = grpc::AckMessageEntry {
            receipt_handle: rpc::system(&received[0]).receipt_handle().into(),
            ..Default::default()
        };
        let request = grpc::AckMessageRequest {
            group: rpc::named("receiver"),
            topic: rpc::named("t"),
            entries: vec![entry; size.entries()],
        };
        client.status("AckMessage", &request).await;
    };
    counted(names, "gRPC AckMessage".into(), acknowledge).await;
    let settings = async {
        let entry = |number| grpc::SubscriptionEntry {
            topic: rpc::named("t"),
            expression: (number == 0).then(|| filter.clone()),
        };
        let subscription = grpc::Subscription {
            group: rpc::named("g"),
            subscriptions: (0..size.entries()).map(entry).collect(),
            ..Default::default()
        };
        let mut responses = client
            .telemetry(grpc::PubSub::Subscription(subscription))
            .await;
        responses.next::<grpc::TelemetryCommand>().await.unwrap();
    };
    counted(names, "gRPC Telemetry".into(), settings).await;
}

/// Returns the names of the measurements. `seed` chooses the order, and further long fields.
async fn send_all(size: Size, seed: u64) -> Vec<String> {
    let setup = Setup::single()
        .with("enablePropertyFilter", "true")
        .with("cleanResourceInterval", "300000");
    let mut cluster = rpc::prepare(setup).await;
    cluster.restart_dead().await;
    cluster.create_topic("t", 2).await;
    let (subject, mut names) = (shapes::subject(), Vec::new());
    let to = cluster.connect(0).await;
    call_ok(&to, subject.request(200)).await;
    fill(&to, size).await;
    let control = async {
        let tags = size.tags();
        for _ in 0..size.entries() {
            black_box(RandomState::new().hash_one(black_box(&tags)));
        }
    };
    counted(&mut names, CONTROL.into(), control).await;
    let client = Client::connect(rpc::address(&cluster, 0), "grpc").await;
    grpc_calls(&client, size, &mut names).await;

    let mut accepted = BTreeSet::new();
    for (code, name) in shapes::shuffled(request::ALL, seed) {
        let ports = [
            cluster.connect(0).await,
            cluster.connect_name_server(0).await,
        ];
        for shape in Shape::ALL {
            let frames = shape.requests(code, size, seed);
            let send = async {
                for frame in &frames {
                    for port in &ports {
                        let reply = port.request_within(frame.clone(), Duration::from_millis(200));
                        accepted.extend(reply.await.is_ok_and(|it| it.code == 0).then_some(name));
                    }
                }
            };
            if !frames.is_empty() {
                counted(&mut names, format!("{name}, {shape:?}"), send).await;
                // The first use of changed settings parses them, in whichever task it happens.
                call_ok(&ports[0], Frame::request(request::GET_BROKER_CONFIG)).await;
            }
        }
        // The request may have deleted them.
        for code in [17, 200] {
            call_ok(&ports[0], subject.request(code)).await;
        }
        if name.starts_with("DELETE") && name.ends_with("LIST") {
            fill(&ports[0], size).await;
        }
    }
    println!(
        "{} of {} requests were accepted",
        accepted.len(),
        request::ALL.len()
    );
    assert!(
        accepted.len() > 70 && accepted.contains("HEART_BEAT"),
        "{accepted:?}"
    );
    names
}

/// Returns the instructions of each measurement, which a process of its own makes.
fn count(folder: &str) -> Vec<(String, u64)> {
    std::fs::create_dir_all(folder).unwrap();
    let status = Command::new("valgrind")
        .args(["--quiet", "--tool=callgrind", "--trace-children=yes"])
        .arg("--zero-before=*work::start_of_count")
        .arg("--dump-before=*work::end_of_count")
        .arg(format!("--callgrind-out-file={folder}/profile"))
        .env("GLIBC_TUNABLES", "glibc.cpu.hwcaps=-ERMS,-FSRM")
        .env(FOLDER, folder)
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", TEST, "--ignored", "--nocapture"])
        .status();
    assert!(status.expect("Valgrind is installed").success());
    let read = |file: &str| std::fs::read_to_string(format!("{folder}/{file}")).unwrap();
    let total = |(number, name): (usize, &str)| {
        let text = read(&format!("profile.{number}"));
        let total = text.lines().find_map(|line| line.strip_prefix("summary: "));
        (name.into(), total.unwrap().parse().unwrap())
    };
    (1..).zip(read("names").lines()).map(total).collect()
}

async fn run_counted() {
    let folder = std::env::var(FOLDER).unwrap();
    let size = match folder.ends_with("large") {
        true => Size::Large,
        false => Size::Small,
    };
    let seed = std::env::var("TEST_SEED").map_or(1, |seed| seed.parse().unwrap());
    let names = send_all(size, seed).await;
    std::fs::write(format!("{folder}/names"), names.join("\n")).unwrap();
}

#[test]
#[ignore = "needs Valgrind"]
fn the_work_of_each_request_grows_with_its_input() {
    if std::env::var_os(FOLDER).is_some() {
        return quorumlog_sim::scripted::test(TEST, || Box::pin(run_counted()));
    }
    // After a failure, the profiles stay for `callgrind_annotate`.
    let folder = concat!(env!("CARGO_TARGET_TMPDIR"), "/work");
    _ = std::fs::remove_dir_all(folder);
    let [small, large] = ["small", "large"].map(|size| count(&format!("{folder}/{size}")));
    let mut grown = Vec::new();
    for (number, ((name, small), (same, large))) in (1..).zip(small.into_iter().zip(large)) {
        assert_eq!(name, same);
        println!("{name}: {small} and {large} instructions, in profile.{number}");
        grown.extend((large > GROWTH_MAX * small + SLACK).then_some(name));
    }
    assert_eq!(grown, [CONTROL], "their work grows faster than their input");
    std::fs::remove_dir_all(folder).unwrap();
}

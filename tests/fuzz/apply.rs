//! Fuzzes apply with arbitrary commands. Client requests in between create and read the state.

use std::time::Duration;

use quorumlog_store::Command;
use tokio::time::Instant;

use crate::input::Input;
use crate::node::with_node;
use crate::requests;

const STEPS_MAX: usize = 24;

pub fn run(data: &[u8]) {
    let input = &mut Input(data);
    with_node(async |node| {
        for _ in 0..STEPS_MAX {
            if input.0.is_empty() {
                break;
            } else if input.byte() >= 160 {
                requests::step(node, input).await;
            } else if let Some(command) = input.value::<Command>() {
                let deadline = Instant::now() + Duration::from_millis(200);
                let proposer = node.running.router().proposer();
                let _any_outcome = proposer.command(deadline, &command).await;
            }
        }
    });
}

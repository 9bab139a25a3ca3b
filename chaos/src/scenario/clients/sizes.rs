//! Size limits (R4): the largest allowed body, and a body and properties one byte too large, with
//! every request type on every node.

use bytes::Bytes;
use quorumlog_drills::wire::{SendForm, batch_body};

use super::neighbour::Neighbour;
use crate::scenario::prelude::*;

const TOPIC: &str = "sizes";
const BODY_MAX: usize = 4 * 1024 * 1024;
const PROPERTIES_MAX: usize = 32767;

pub async fn size_limits(run: &mut Run) -> Result {
    run.start(run.setup()).await?;
    run.cluster.create_topic(TOPIC, 1).await?;
    let leader = run.cluster.leader().await?;
    let neighbour = Neighbour::start(run, leader).await?;
    let fault = run.fault("oversized-messages", "all forms");
    let mut taken = 0;
    for at in 0..3 {
        let connection = run.cluster.connect(at).await?.with_timeout(secs(20));
        for form in [SendForm::V1, SendForm::V2, SendForm::Batch] {
            let key = format!("n{at}-{form:?}");
            largest(run, &connection, &key, form).await?;
            taken += 1;
            // No refused message may be stored.
            one_byte_more(run, &connection, &key, form).await;
            let end = end_of(run, TOPIC).await?;
            run.require(end == taken, || {
                format!("{key}: {end} messages are stored, {taken} were acknowledged")
            });
        }
    }
    drop(fault);
    neighbour.end(run).await
}

/// Returns the maximum offset of a topic's first queue on the leader.
pub async fn end_of(run: &Run, topic: &str) -> Result<i64> {
    wait_until(PROGRESS_TIMEOUT, async || {
        let connection = run.cluster.connect_leader().await?;
        connection.max_offset(topic, 0).await.map_err(violated)
    })
    .await
}

/// Returns a message whose body, or whole batch, has `bytes` bytes.
fn with_body(key: &str, form: SendForm, bytes: usize) -> Message {
    if form != SendForm::Batch {
        return Message::new(TOPIC, 0, key, vec![7; bytes]);
    }
    let around = batch_body(&[Message::new(TOPIC, 0, key, Bytes::new())]).len();
    let inner = Message::new(TOPIC, 0, key, vec![7; bytes - around]);
    Message::new(TOPIC, 0, "", batch_body(&[inner]))
}

/// Returns a message whose encoded properties have `bytes` bytes.
fn with_properties(key: &str, form: SendForm, bytes: usize) -> Message {
    // The overhead consists of `UNIQ_KEY`, the key, the name `p` and four separators.
    let around = "UNIQ_KEY".len() + key.len() + "p".len() + 4;
    let long = "x".repeat(bytes - around);
    let message = Message::new(TOPIC, 0, key, &b"x"[..]).with_property("p", &long);
    match form {
        SendForm::Batch => Message::new(TOPIC, 0, "", batch_body(&[message])),
        SendForm::V1 | SendForm::V2 => message,
    }
}

/// Retries a send until it is acknowledged or refused because of its content. During an election,
/// every send is refused.
async fn send(connection: &Connection, message: &Message, form: SendForm) -> SendOutcome {
    let options = SendOptions {
        form,
        ..SendOptions::default()
    };
    let decided = async || {
        let outcome = connection.send(message, &options).await;
        match &outcome {
            SendOutcome::Fail { code, .. } if *code == code::SYSTEM_ERROR => Err(outcome),
            SendOutcome::Info { .. } => Err(outcome),
            _ => Ok(outcome),
        }
    };
    let outcome = retry(PROGRESS_TIMEOUT, ms(50), decided).await;
    outcome.unwrap_or_else(|undecided| undecided)
}

/// Requires that the largest allowed body is stored intact.
async fn largest(run: &mut Run, connection: &Connection, key: &str, form: SendForm) -> Result {
    let outcome = send(connection, &with_body(key, form, BODY_MAX), form).await;
    let Some(stored) = outcome.stored() else {
        return Err(violated(format!("{key}: {BODY_MAX} bytes: {outcome:?}")));
    };
    let reader = run.cluster.connect_leader().await?;
    let pull = Pull::new("readers", TOPIC, 0, stored.offset);
    let pulled = reader.pull(&pull).await.map_err(violated)?;
    let same = pulled.records.first().is_some_and(|record| {
        record.key() == Some(key)
            && record.body.iter().all(|byte| *byte == 7)
            && (form == SendForm::Batch || record.body.len() == BODY_MAX)
    });
    run.require(same, || {
        format!("{key}: the largest message could not be read back intact")
    });
    Ok(())
}

/// Requires that a body or properties one byte too large are refused with `MESSAGE_ILLEGAL`.
async fn one_byte_more(run: &mut Run, connection: &Connection, key: &str, form: SendForm) {
    let long_body = with_body(&format!("{key}+"), form, BODY_MAX + 1);
    let long_properties = with_properties(&format!("{key}++"), form, PROPERTIES_MAX + 1);
    for (what, message) in [("body", long_body), ("properties", long_properties)] {
        let outcome = send(connection, &message, form).await;
        let illegal =
            matches!(&outcome, SendOutcome::Fail { code, .. } if *code == code::MESSAGE_ILLEGAL);
        run.require(illegal, || {
            format!("{key}: {what} one byte too long: {outcome:?}")
        });
    }
}

//! R4: the largest body and the largest properties, and one byte more, in every form and over every node.

use bytes::Bytes;

use super::neighbour::Neighbour;
use crate::scenario::prelude::*;
use crate::wire::{SendForm, batch_body};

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
            // Nothing of what is refused may be stored.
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

/// The end of a topic's first queue, as the leader has it.
pub async fn end_of(run: &Run, topic: &str) -> Result<i64> {
    wait_until(PATIENCE, async || {
        let leader = run.cluster.leader().await?;
        let connection = run.cluster.connect(leader).await?;
        connection.max_offset(topic, 0).await.map_err(violated)
    })
    .await
}

/// The message with `bytes` in what the limit is about: the body, or the whole batch.
fn with_body(key: &str, form: SendForm, bytes: usize) -> Message {
    if form != SendForm::Batch {
        return Message::new(TOPIC, 0, key, vec![7; bytes]);
    }
    let around = batch_body(&[Message::new(TOPIC, 0, key, Bytes::new())]).len();
    let inner = Message::new(TOPIC, 0, key, vec![7; bytes - around]);
    Message::new(TOPIC, 0, "", batch_body(&[inner]))
}

/// The message with a properties text of `bytes`.
fn with_properties(key: &str, form: SendForm, bytes: usize) -> Message {
    // `UNIQ_KEY`, the key, the name `p`, and the marks between them.
    let around = "UNIQ_KEY".len() + key.len() + "p".len() + 4;
    let long = "x".repeat(bytes - around);
    let message = Message::new(TOPIC, 0, key, &b"x"[..]).with_property("p", &long);
    match form {
        SendForm::Batch => Message::new(TOPIC, 0, "", batch_body(&[message])),
        SendForm::V1 | SendForm::V2 => message,
    }
}

/// Sends until the cluster takes or refuses the message for what it is: while it elects it refuses everything.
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
    let outcome = retry(PATIENCE, ms(50), decided).await;
    outcome.unwrap_or_else(|undecided| undecided)
}

/// The largest body is stored as it was sent.
async fn largest(run: &mut Run, connection: &Connection, key: &str, form: SendForm) -> Result {
    let outcome = send(connection, &with_body(key, form, BODY_MAX), form).await;
    let Some(stored) = outcome.stored() else {
        return Err(violated(format!("{key}: {BODY_MAX} bytes: {outcome:?}")));
    };
    let leader = run.cluster.leader().await?;
    let reader = run.cluster.connect(leader).await?;
    let pull = Pull::new("readers", TOPIC, 0, stored.offset);
    let pulled = reader.pull(&pull).await.map_err(violated)?;
    let same = pulled.records.first().is_some_and(|record| {
        record.key() == Some(key)
            && record.body.iter().all(|byte| *byte == 7)
            && (form == SendForm::Batch || record.body.len() == BODY_MAX)
    });
    run.require(same, || {
        format!("{key}: the largest message does not come back")
    });
    Ok(())
}

/// One byte more in the body, and in the properties, is refused as illegal.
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

//! Decoders that several admin calls share.

use quorumlog_protocol::body::MessageQueue;
use quorumlog_protocol::body::offsets::read_rows;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::route::decode;
use crate::{ClientError, LastKnown, RawResponse};

/// Decodes a body in which integer keys may be unquoted.
pub(super) fn table<T: DeserializeOwned>(response: RawResponse) -> Result<T, ClientError> {
    decode(&response.success()?.body)
}

/// Decodes the field `name` of a JSON body.
pub(super) fn field<T: DeserializeOwned>(
    response: RawResponse,
    name: &str,
) -> Result<T, ClientError> {
    let mut body: Value = table(response)?;
    let value = body.get_mut(name).map(Value::take).unwrap_or_default();
    serde_json::from_value(value)
        .map_err(|error| ClientError::malformed(format!("{name}: {error}")))
}

pub(super) fn offset(response: RawResponse) -> Result<i64, ClientError> {
    response.success()?.number("offset")
}

/// Returns `None` if the response has the code `absent`.
pub(super) fn unless<T>(
    absent: i32,
    response: RawResponse,
    decode: fn(RawResponse) -> Result<T, ClientError>,
) -> Result<Option<T>, ClientError> {
    (response.code != absent)
        .then(|| decode(response))
        .transpose()
}

pub(super) fn last_known<T>(
    response: RawResponse,
    decode: fn(RawResponse) -> Result<T, ClientError>,
) -> Result<LastKnown<T>, ClientError> {
    let warning = Some(response.remark.clone()).filter(|remark| !remark.is_empty());
    decode(response).map(|value| LastKnown { value, warning })
}

/// Decodes statistics with one row for each queue.
pub(super) fn rows<T: DeserializeOwned>(
    response: RawResponse,
) -> Result<LastKnown<Vec<(MessageQueue, T)>>, ClientError> {
    last_known(response, |response| {
        let rows = read_rows(&response.success()?.body, "offsetTable");
        rows.ok_or_else(|| ClientError::malformed("offsetTable is missing or malformed"))
    })
}

//! Requests that know the type of their result.

use quorumlog_protocol::codes::response::NO_PERMISSION;
use serde::de::DeserializeOwned;

use super::connection::{Connection, Connector};
use super::error::ClientError;
use super::exchange::{RawRequest, RawResponse};

/// A request, and the function that decodes its response. It can be sent any number of times.
pub struct Call<T> {
    request: RawRequest,
    /// Receives a response with any code.
    decode: fn(RawResponse) -> Result<T, ClientError>,
}

/// A result that a group without a leader takes from its last known state.
#[derive(Clone, Debug)]
pub struct LastKnown<T> {
    /// The result.
    pub value: T,
    /// The server's warning, if the result may be stale.
    pub warning: Option<String>,
}

impl<T> Call<T> {
    pub(crate) fn new(
        request: RawRequest,
        decode: fn(RawResponse) -> Result<T, ClientError>,
    ) -> Call<T> {
        Call { request, decode }
    }
}

impl Call<()> {
    /// Creates a call whose response has no content.
    pub(crate) fn plain(request: RawRequest) -> Call<()> {
        Call::new(request, |response| response.success().map(drop))
    }
}

impl<T: DeserializeOwned> Call<T> {
    /// Creates a call whose response has a JSON body.
    pub(crate) fn json(request: RawRequest) -> Call<T> {
        Call::new(request, |response| response.success()?.json())
    }
}

impl Connection {
    /// Sends a call, and returns its result.
    ///
    /// # Errors
    ///
    /// Fails like [`Connection::call`], and if the response cannot be decoded.
    pub async fn ask<T>(&self, call: &Call<T>) -> Result<T, ClientError> {
        (call.decode)(self.request(&call.request).await?)
    }
}

impl Connector {
    /// Sends one call over a new connection.
    ///
    /// # Errors
    ///
    /// Fails as [`Connector::connect`] and [`Connection::ask`] do.
    pub async fn ask<T>(&self, to: &str, call: &Call<T>) -> Result<T, ClientError> {
        self.connect(to).await?.ask(call).await
    }

    /// Returns `result`, unless it is a denial. Then tries the `other` nodes of the group in turn,
    /// because a node on this machine accepts admin requests without `adminWhitelist`.
    ///
    /// # Errors
    ///
    /// Returns the error of the last node that was reached.
    pub async fn retry_denied<T>(
        &self,
        mut result: Result<T, ClientError>,
        others: impl IntoIterator<Item = &String>,
        call: impl AsyncFn(&Connection) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        for other in others {
            if result.as_ref().err().and_then(ClientError::code) != Some(NO_PERMISSION) {
                break;
            }
            if let Ok(connection) = self.connect(other).await {
                result = call(&connection).await;
            }
        }
        result
    }
}

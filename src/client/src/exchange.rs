//! Untyped remoting requests and responses: a code, header fields and a body.

use std::fmt::Display;

use bytes::Bytes;
use quorumlog_protocol::codes::response;
use quorumlog_protocol::frame::Frame;
use quorumlog_protocol::header::{Ext, SentExt};
use serde::de::DeserializeOwned;

use super::error::ClientError;

/// A remoting request. The connection assigns the request id (`opaque`) when it sends the request.
#[derive(Clone, Debug)]
pub struct RawRequest {
    pub(super) code: i32,
    pub(super) ext: SentExt,
    pub(super) body: Bytes,
}

impl RawRequest {
    /// Creates an empty request with a code from [`quorumlog_protocol::codes::request`].
    pub fn new(code: i32) -> RawRequest {
        RawRequest {
            code,
            ext: SentExt::new(),
            body: Bytes::new(),
        }
    }

    /// Adds a header field (`extFields`). Add each name only once.
    pub fn with(mut self, name: &'static str, value: impl Display) -> RawRequest {
        self.ext.push(name, value);
        self
    }

    /// Sets the body.
    pub fn with_body(mut self, body: impl Into<Bytes>) -> RawRequest {
        self.body = body.into();
        self
    }
}

/// A remoting response with any code.
#[derive(Clone, Debug)]
pub struct RawResponse {
    /// A code from [`quorumlog_protocol::codes::response`].
    pub code: i32,
    /// The server's explanation or warning; empty if the response has none.
    pub remark: String,
    /// The header fields (`extFields`).
    pub ext: Ext,
    /// The body; empty if the response has none.
    pub body: Bytes,
}

impl RawResponse {
    pub(super) fn from_frame(Frame { header, body, .. }: Frame) -> RawResponse {
        let remark = header.remark.unwrap_or_default();
        RawResponse {
            code: header.code,
            remark: remark.as_str().to_string(),
            ext: header.ext,
            body,
        }
    }

    /// Returns the response if its code is `SUCCESS`, and [`ClientError::Code`] otherwise.
    pub(super) fn success(self) -> Result<RawResponse, ClientError> {
        match self.code {
            response::SUCCESS => Ok(self),
            code => Err(ClientError::Code {
                code,
                remark: self.remark,
            }),
        }
    }

    /// Returns a numeric header field.
    ///
    /// # Errors
    ///
    /// Returns [`ClientError::Malformed`] if the field is missing or is not an integer.
    pub fn number(&self, name: &'static str) -> Result<i64, ClientError> {
        self.ext.required_i64(name).map_err(ClientError::malformed)
    }

    /// Decodes the body as JSON.
    ///
    /// # Errors
    ///
    /// Returns [`ClientError::Malformed`] if the body is not a valid `T`.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, ClientError> {
        serde_json::from_slice(&self.body).map_err(ClientError::malformed)
    }
}

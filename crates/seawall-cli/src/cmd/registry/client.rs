//! HTTP client for the registry. Formats errors as one line.

use std::time::Duration;

use bytes::Bytes;
use http::{Response, StatusCode};
use seawall_cluster::registry::{RegistryApi, Request};
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::cmd::http::{ApiClient, decode as read_json, response_error as json_error, token_advice};
use crate::cmd::terminal::escape;
use crate::exit::Failure;

/// A client for the Consul API, whose errors are plain text and whose responses may be empty.
pub(in crate::cmd) struct RegistryClient(pub(in crate::cmd) ApiClient);

impl RegistryClient {
    /// Returns a copy with a different timeout and response size limit.
    pub(super) fn with_limits(&self, timeout: Duration, body_max: usize) -> RegistryClient {
        RegistryClient(self.0.with_limits(timeout, body_max))
    }

    pub(super) async fn get(&self, path: &str) -> Result<Value, Failure> {
        decode(&self.execute(Request::get(path)).await?)
    }

    pub(super) async fn put(&self, path: &str, body: impl Into<Bytes>) -> Result<Value, Failure> {
        decode(&self.execute(Request::put(path, body)).await?)
    }

    /// Prints `value` as JSON with `--json`, otherwise as formatted by `text`.
    pub(super) fn print(&self, value: &Value, text: impl FnOnce() -> String) -> Result<(), Failure> {
        self.0.print(value, text)
    }
}

impl RegistryApi for RegistryClient {
    type Error = Failure;

    async fn execute(&self, request: Request) -> Result<Response<Bytes>, Failure> {
        let body = Some(("application/octet-stream", request.body));
        self.0.send(request.method, &request.path, None, body).await
    }

    fn decode<T: DeserializeOwned>(response: Response<Bytes>) -> Result<T, Failure> {
        if response.status() == StatusCode::OK {
            read_json(&response)
        } else {
            Err(response_error(&response))
        }
    }
}

/// Decodes a 200 response, or returns the registry's error. An empty body is `null`.
pub(in crate::cmd) fn decode(response: &Response<Bytes>) -> Result<Value, Failure> {
    match response.body() {
        _ if response.status() != StatusCode::OK => Err(response_error(response)),
        body if body.is_empty() => Ok(Value::Null),
        _ => read_json(response),
    }
}

pub(super) fn response_error(response: &Response<Bytes>) -> Failure {
    let text = String::from_utf8_lossy(response.body());
    match text.trim() {
        // Errors from the listener's middleware are JSON.
        text if text.is_empty() || text.starts_with('{') => json_error(response),
        text => Failure::Failed(format!(
            "{} ({}){}",
            escape(text),
            response.status().as_u16(),
            token_advice(response)
        )),
    }
}

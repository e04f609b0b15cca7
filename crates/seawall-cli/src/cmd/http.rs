//! HTTP client for commands: sets up a runtime and connection pool, decodes JSON responses, and turns errors
//! into one-line messages.

mod address;
mod server;

use std::error::Error as _;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use http::{HeaderValue, Method, Request, Response, StatusCode};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use seawall_net::client::{Client, ClientError};
use seawall_net::clock::SystemClock;
use seawall_net::idempotency;
use seawall_net::tasks::Tasks;
use seawall_policy::Outcome;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::runtime::Builder;

use crate::cmd::terminal::{self, escape};
use crate::exit::Failure;
use crate::input::read_text;
pub(super) use address::Address;
use server::AttemptError;
pub(super) use server::{Server, ServerArgs};

/// Default limit on the size of a response body.
const BODY_MAX: usize = 16 * 1024 * 1024;

/// Percent-encodes a path segment or query value.
pub(super) fn encode_segment(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}

/// Runs an async command on a single-threaded runtime. `timeout` applies to each request.
pub(super) fn block_on<T>(
    timeout: Duration,
    command: impl AsyncFnOnce(HttpClient) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let runtime = Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|e| Failure::Failed(format!("cannot start a runtime: {e}")))?;
    let tasks = Tasks::new(runtime.handle().clone());
    runtime.block_on(command(HttpClient { tasks, timeout, body_max: BODY_MAX }))
}

/// An HTTP client with a timeout and a response size limit.
#[derive(Clone)]
pub(super) struct HttpClient {
    tasks: Tasks,
    timeout: Duration,
    body_max: usize,
}

/// Marks the response to a request that carried a token.
#[derive(Clone)]
struct TokenSent;

impl HttpClient {
    /// For a caller that runs on a runtime already.
    pub(super) fn on_current_runtime(timeout: Duration) -> HttpClient {
        HttpClient { tasks: Tasks::new(tokio::runtime::Handle::current()), timeout, body_max: BODY_MAX }
    }

    /// Sends a request with the server's `Host` header and returns the response, whatever its status.
    pub(super) async fn call(
        &self,
        server: &Server,
        mut request: Request<Bytes>,
    ) -> Result<Response<Bytes>, Failure> {
        request.headers_mut().insert(HOST, server.address.authority().try_into().map_err(Failure::internal)?);
        let client = server.pool.get_or_init(|| {
            Client::with_connector(Arc::new(SystemClock::new()), self.tasks.clone(), server.connector.clone())
        });
        let request = &request;
        let send = |addr| async move {
            let response = client.call(addr, request.clone(), self.timeout, self.body_max).await;
            response.map_err(|error| attempt_error(server, &error))
        };
        let mut response = server.try_addresses(send).await?;
        server.check_scheme(response.status(), response.body())?;
        if request.headers().contains_key(AUTHORIZATION) {
            response.extensions_mut().insert(TokenSent);
        }
        Ok(response)
    }
}

fn attempt_error(server: &Server, error: &ClientError) -> AttemptError {
    match (error.source().and_then(|source| source.downcast_ref()), error.outcome, error.may_fail_over) {
        (Some(cause), _, true) => server.connect_error(cause),
        (_, Outcome::Timeout, true) => server.connect_error(&io::ErrorKind::TimedOut.into()),
        (_, Outcome::Timeout, false) => {
            AttemptError::Sent(server.failure(&error.to_string(), "check `seawall status`"))
        }
        _ => AttemptError::Sent(server.exchange_error(error)),
    }
}

/// A client for one server's JSON API, with its token and the output format.
#[derive(Clone)]
pub(super) struct ApiClient {
    http: HttpClient,
    pub(super) server: Server,
    token: Option<HeaderValue>,
    pub(super) json: bool,
}

impl ApiClient {
    pub(super) fn new(http: HttpClient, server: Server, token: Option<HeaderValue>, json: bool) -> Self {
        Self { http, server, token, json }
    }

    pub(super) fn has_token(&self) -> bool {
        self.token.is_some()
    }

    /// Returns a copy that authenticates with `token`.
    pub(super) fn with_token(&self, token: Option<HeaderValue>) -> ApiClient {
        ApiClient { token, ..self.clone() }
    }

    /// Returns a copy with a different timeout and response size limit.
    pub(super) fn with_limits(&self, timeout: Duration, body_max: usize) -> ApiClient {
        ApiClient { http: HttpClient { timeout, body_max, ..self.http.clone() }, ..self.clone() }
    }

    /// Sends a request and returns the response, whatever its status. `key` is the idempotency key.
    pub(super) async fn send(
        &self,
        method: Method,
        path: &str,
        key: Option<&str>,
        body: Option<(&'static str, Bytes)>,
    ) -> Result<Response<Bytes>, Failure> {
        let mut request = Request::builder().method(method).uri(path);
        if let Some(token) = &self.token {
            request = request.header(AUTHORIZATION, token);
        }
        if let Some(key) = key {
            request = request.header(idempotency::KEY, key);
        }
        let (content_type, body) = body.unzip();
        if let Some(content_type) = content_type {
            request = request.header(CONTENT_TYPE, content_type);
        }
        let request = request.body(body.unwrap_or_default());
        let request = request.map_err(|e| Failure::Usage(format!("invalid request: {e}")))?;
        self.http.call(&self.server, request).await
    }

    /// Sends a JSON request. A non-2xx status is an error.
    pub(super) async fn send_json(
        &self,
        method: Method,
        path: &str,
        key: Option<&str>,
        body: Option<&impl Serialize>,
    ) -> Result<Response<Bytes>, Failure> {
        let bytes = body.map(serde_json::to_vec).transpose().map_err(Failure::internal)?;
        let body = bytes.map(|bytes| ("application/json", bytes.into()));
        let response = self.send(method, path, key, body).await?;
        if response.status().is_success() { Ok(response) } else { Err(response_error(&response)) }
    }

    /// Sends a JSON request and decodes the JSON response.
    pub(super) async fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        key: Option<&str>,
        body: Option<&impl Serialize>,
    ) -> Result<T, Failure> {
        decode(&self.send_json(method, path, key, body).await?)
    }

    pub(super) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        self.call(Method::GET, path, None, None::<&()>).await
    }

    /// Prints `value` as JSON with `--json`, otherwise as formatted by `text`.
    pub(super) fn print(&self, value: &impl Serialize, text: impl FnOnce() -> String) -> Result<(), Failure> {
        terminal::print(self.json, value, text)
    }
}

/// Decodes a successful response, or returns the server's error.
pub(super) fn decode<T: DeserializeOwned>(response: &Response<Bytes>) -> Result<T, Failure> {
    if !response.status().is_success() {
        return Err(response_error(response));
    }
    serde_json::from_slice(response.body()).map_err(|e| Failure::Failed(format!("invalid response: {e}")))
}

pub(super) fn response_error(response: &Response<Bytes>) -> Failure {
    Failure::Failed(escape(&error_message(response)) + token_advice(response))
}

/// What to append to the server's message if it asks for a token or refuses one. The server names the cause.
pub(super) fn token_advice(response: &Response<Bytes>) -> &'static str {
    match (response.status(), response.extensions().get::<TokenSent>()) {
        (StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN, None) => "; pass a token with --token-file",
        (StatusCode::UNAUTHORIZED, Some(_)) => "; pass a valid token with --token-file",
        _ => "",
    }
}

/// Builds the `Authorization` header. `origin` names the token's source in errors.
pub(super) fn bearer(token: &str, origin: &str) -> Result<HeaderValue, Failure> {
    let token = token.trim();
    let is_valid = !token.is_empty() && token.bytes().all(|b| b.is_ascii_graphic());
    let value = HeaderValue::try_from(format!("Bearer {token}")).ok().filter(|_| is_valid);
    let mut value = value.ok_or_else(|| Failure::Failed(format!("{origin} contains no valid token")))?;
    value.set_sensitive(true);
    Ok(value)
}

/// Builds the `Authorization` header from the first non-empty line of `file`.
pub(super) fn bearer_from_file(file: &Path) -> Result<HeaderValue, Failure> {
    let text = read_text(file)?;
    bearer(text.lines().find(|line| !line.trim().is_empty()).unwrap_or_default(), &file.display().to_string())
}

/// Returns the message of a JSON error response, or else the status.
fn error_message(response: &Response<Bytes>) -> String {
    let body: Option<serde_json::Value> = serde_json::from_slice(response.body()).ok();
    let message = body.as_ref().and_then(|b| b["error"]["message"].as_str());
    match message {
        Some(message) => format!("{} ({})", message, response.status().as_u16()),
        None => format!("the server responded with {}", response.status()),
    }
}

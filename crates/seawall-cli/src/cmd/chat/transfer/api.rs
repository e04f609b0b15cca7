//! A blocking client of the admin API, because the readers of ZIP and JSON call back. It repeats failed requests.

use std::hash::{BuildHasher, RandomState};
use std::sync::LazyLock;
use std::time::Duration;

use bytes::Bytes;
use http::{Method, Response, StatusCode};
use seawall_chat::id::Id;
use seawall_chat::import::{Found, Request, SizeLimits};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::runtime::{Builder, Runtime};

use crate::cmd::backoff::RetryBackoff;
use crate::cmd::chat::client::error_message;
use crate::cmd::http::{ApiClient, HttpClient, Server, ServerArgs, decode, token_advice};
use crate::exit::Failure;

const TIMEOUT: Duration = Duration::from_secs(30);
/// As long as the server waits for an upload.
const FILE_TIMEOUT: Duration = Duration::from_secs(300);
/// Enough for a guild of 100,000 members.
const RESPONSE_BYTES_MAX: usize = 256 << 20;
const IMPORT_PATH: &str = "/api/admin/import";

/// Random, so that no file contains it.
static BOUNDARY: LazyLock<String> =
    LazyLock::new(|| format!("seawall{:016x}", RandomState::new().hash_one(0)));
static MULTIPART: LazyLock<String> = LazyLock::new(|| format!("multipart/form-data; boundary={}", *BOUNDARY));

type Body = Option<(&'static str, Bytes)>;

pub(crate) struct Api {
    http: HttpClient,
    chat: ApiClient,
    runtime: Runtime,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum CallError {
    /// The server does not accept this item, and may accept others.
    #[error("{0}")]
    Rejected(String),
    #[error("{0}")]
    Failed(Failure),
}

impl From<CallError> for Failure {
    fn from(error: CallError) -> Failure {
        Failure::Failed(error.to_string())
    }
}

impl Api {
    pub(crate) fn new(server: Server, remote: &ServerArgs, json: bool) -> Result<Api, Failure> {
        let runtime = Builder::new_current_thread().enable_all().build().map_err(Failure::internal)?;
        let http = runtime.block_on(async { HttpClient::on_current_runtime(TIMEOUT) });
        let chat = ApiClient::new(http.clone(), server, remote.token()?, json)
            .with_limits(TIMEOUT, RESPONSE_BYTES_MAX);
        Ok(Api { http, chat, runtime })
    }

    pub(super) fn is_json(&self) -> bool {
        self.chat.json
    }

    /// A command's first request. It is not repeated, so that a wrong address is reported at once.
    pub(super) fn limits(&self) -> Result<SizeLimits, Failure> {
        let body = json_body(&Request::Limits)?;
        Ok(parse(self.runtime.block_on(self.chat.send(Method::POST, IMPORT_PATH, None, body)))?)
    }

    pub(super) fn call<T: DeserializeOwned>(&self, request: &Request) -> Result<T, CallError> {
        parse(json_body(request).and_then(|body| self.send(&self.chat, IMPORT_PATH, &body)))
    }

    pub(super) fn find(&self, scope: Id, key: &str) -> Result<Option<Found>, CallError> {
        self.call(&Request::Find { scope, key: key.to_owned() })
    }

    /// `path` follows `/api/admin`.
    pub(super) fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, CallError> {
        parse(self.send(&self.chat, &format!("/api/admin{path}"), &None))
    }

    /// Returns the file's attachment.
    pub(super) fn upload(&self, channel: Id, name: &str, content: &[u8]) -> Result<Value, CallError> {
        let boundary = BOUNDARY.as_str();
        let name = name.replace(|c: char| c.is_control() || c == '"' || c == '\\', "_");
        let head = format!(
            "--{boundary}\r\nContent-Disposition: form-data; name=\"files[0]\"; filename=\"{name}\"\r\n\r\n"
        );
        let body = [head.as_bytes(), content, format!("\r\n--{boundary}--\r\n").as_bytes()].concat();

        let client = self.chat.with_limits(FILE_TIMEOUT, RESPONSE_BYTES_MAX);
        let path = format!("{IMPORT_PATH}/channels/{channel}/files");
        parse(self.send(&client, &path, &Some((MULTIPART.as_str(), body.into()))))
    }

    /// Requests a file without the operator's token, from `server` or else from the chat server.
    pub(super) fn download(
        &self,
        server: Option<&Server>,
        path: &str,
        max: u64,
    ) -> Result<Response<Bytes>, Failure> {
        let client =
            ApiClient::new(self.http.clone(), server.unwrap_or(&self.chat.server).clone(), None, false);
        // An error page may be larger than the file.
        let max = usize::try_from(max).unwrap_or(usize::MAX).max(1 << 20);
        self.send(&client.with_limits(FILE_TIMEOUT, max), path, &None)
    }

    fn send(&self, client: &ApiClient, path: &str, body: &Body) -> Result<Response<Bytes>, Failure> {
        let method = if body.is_some() { Method::POST } else { Method::GET };
        let mut backoff = RetryBackoff::new(0);
        loop {
            let result = self.runtime.block_on(client.send(method.clone(), path, None, body.clone()));
            let status = result.as_ref().map_or(StatusCode::BAD_GATEWAY, Response::status);
            let is_transient = status.is_server_error() || status == StatusCode::TOO_MANY_REQUESTS;
            match backoff.next_delay() {
                Some(delay) if is_transient => std::thread::sleep(delay),
                _ => return result,
            }
        }
    }
}

fn json_body(request: &Request) -> Result<Body, Failure> {
    Ok(Some(("application/json", serde_json::to_vec(request).map_err(Failure::internal)?.into())))
}

fn parse<T: DeserializeOwned>(result: Result<Response<Bytes>, Failure>) -> Result<T, CallError> {
    let response = result.map_err(CallError::Failed)?;
    let status = response.status();
    if status.is_success() {
        return decode(&response).map_err(CallError::Failed);
    }

    let payload: Value = serde_json::from_slice(response.body()).unwrap_or_default();
    let message = error_message(status, &payload);
    // These two codes are about the caller or the route.
    if status.is_client_error() && !matches!(payload["code"].as_u64(), None | Some(0 | 50001)) {
        return Err(CallError::Rejected(message));
    }
    Err(CallError::Failed(Failure::Failed(message + token_advice(&response))))
}

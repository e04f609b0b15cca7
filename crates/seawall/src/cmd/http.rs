//! A client for commands: a runtime, a connection pool, and answers as values or one clear line.

use std::future::Future;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use http::{HeaderValue, Method, Request, Response};
use seawall_net::client::Client;
use seawall_net::clock::SystemClock;
use seawall_net::host::chain;
use seawall_net::idempotency;
use seawall_net::tasks::Tasks;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::runtime::Builder;

use crate::cmd::terminal::{self, plain};
use crate::exit::Failure;

/// Longest answer a command reads, unless it asks for more.
const BODY_MAX: usize = 16 * 1024 * 1024;

/// Runs a command that talks to servers.
pub(super) fn block_on<T>(
    patience: Duration,
    command: impl AsyncFnOnce(Server) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let runtime = Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|e| Failure::Failed(format!("cannot start a runtime: {e}")))?;
    let tasks = Tasks::new(runtime.handle().clone());
    let client = Client::new(Arc::new(SystemClock::new()), tasks);
    runtime.block_on(command(Server { client, patience, body_max: BODY_MAX }))
}

/// Any server, spoken to by address.
#[derive(Clone)]
pub(super) struct Server {
    client: Client,
    patience: Duration,
    body_max: usize,
}

impl Server {
    /// Sends a request; any status is an answer.
    pub(super) fn call(
        &self,
        addr: SocketAddr,
        request: Request<Bytes>,
    ) -> impl Future<Output = Result<Response<Bytes>, Failure>> {
        let (client, patience, body_max) = (self.client.clone(), self.patience, self.body_max);
        async move {
            client
                .call(addr, request, patience, body_max)
                .await
                .map_err(|e| Failure::Failed(format!("{addr}: {}; is `seawall up` running?", chain(&e))))
        }
    }
}

/// One server that speaks JSON, who speaks to it, and for whom answers are printed.
#[derive(Clone)]
pub(super) struct Peer {
    server: Server,
    pub(super) addr: SocketAddr,
    token: Option<HeaderValue>,
    pub(super) json: bool,
}

impl Peer {
    pub(super) fn new(server: Server, addr: SocketAddr, token: Option<HeaderValue>, json: bool) -> Peer {
        Peer { server, addr, token, json }
    }

    /// The same server, spoken to by somebody else.
    pub(super) fn heard_from(&self, token: Option<HeaderValue>) -> Peer {
        Peer { token, ..self.clone() }
    }

    /// The same server for calls that take longer and have larger answers.
    pub(super) fn patient(&self, patience: Duration, body_max: usize) -> Peer {
        Peer { server: Server { patience, body_max, ..self.server.clone() }, ..self.clone() }
    }

    /// Any answer, good or bad.
    pub(super) async fn send(
        &self,
        method: Method,
        path: &str,
        key: Option<&str>,
        body: Option<(&'static str, Bytes)>,
    ) -> Result<Response<Bytes>, Failure> {
        let mut request = Request::builder().method(method).uri(path).header(HOST, self.addr.to_string());
        if let Some(token) = &self.token {
            request = request.header(AUTHORIZATION, token);
        }
        if let Some(key) = key {
            request = request.header(idempotency::KEY, key);
        }
        let (kind, body) = body.unzip();
        if let Some(kind) = kind {
            request = request.header(CONTENT_TYPE, kind);
        }
        let request = request.body(body.unwrap_or_default());
        let request = request.map_err(|e| Failure::Usage(format!("this cannot be asked for: {e}")))?;
        self.server.call(self.addr, request).await
    }

    /// The answer to a call with JSON; what the server refuses is an error.
    pub(super) async fn ask(
        &self,
        method: Method,
        path: &str,
        key: Option<&str>,
        body: Option<&impl Serialize>,
    ) -> Result<Response<Bytes>, Failure> {
        let body = match body {
            Some(body) => {
                let bytes = serde_json::to_vec(body).map_err(|e| Failure::Internal(e.to_string()))?;
                Some(("application/json", bytes.into()))
            }
            None => None,
        };
        let answer = self.send(method, path, key, body).await?;
        if answer.status().is_success() { Ok(answer) } else { Err(refused(&answer)) }
    }

    /// A call with JSON both ways.
    pub(super) async fn call<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        key: Option<&str>,
        body: Option<&impl Serialize>,
    ) -> Result<T, Failure> {
        read(&self.ask(method, path, key, body).await?)
    }

    pub(super) async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Failure> {
        self.call(Method::GET, path, None, None::<&()>).await
    }

    /// An answer as JSON, or in the words of `text`.
    pub(super) fn print<T: Serialize>(
        &self,
        answer: &T,
        text: impl FnOnce() -> String,
    ) -> Result<(), Failure> {
        let line = if self.json {
            let value = serde_json::to_value(answer).map_err(|e| Failure::Internal(e.to_string()))?;
            terminal::json(&value)
        } else {
            text()
        };
        terminal::line(&line).map(drop)
    }
}

/// An answer that was asked for; anything else is what the server complains of.
pub(super) fn read<T: DeserializeOwned>(answer: &Response<Bytes>) -> Result<T, Failure> {
    if !answer.status().is_success() {
        return Err(refused(answer));
    }
    serde_json::from_slice(answer.body()).map_err(|e| Failure::Failed(format!("unreadable answer: {e}")))
}

pub(super) fn refused(answer: &Response<Bytes>) -> Failure {
    Failure::Failed(plain(&complaint(answer)))
}

/// A token as calls carry it.
pub(super) fn bearer(token: &str, from: &str) -> Result<HeaderValue, Failure> {
    let token = token.trim();
    let is_one = !token.is_empty() && token.bytes().all(|b| b.is_ascii_graphic());
    let value = HeaderValue::try_from(format!("Bearer {token}")).ok().filter(|_| is_one);
    let mut value = value.ok_or_else(|| Failure::Failed(format!("{from} holds no token")))?;
    value.set_sensitive(true);
    Ok(value)
}

/// The token in the first line of a file that is not empty.
pub(super) fn bearer_in(file: &Path) -> Result<HeaderValue, Failure> {
    let name = file.display().to_string();
    let text = crate::input::read_to_string(file)
        .map_err(|e| Failure::Failed(format!("cannot read {name}: {e}")))?;
    bearer(text.lines().find(|line| !line.trim().is_empty()).unwrap_or_default(), &name)
}

/// The sentence of a JSON error, or the status.
pub(super) fn complaint(answer: &Response<Bytes>) -> String {
    let body: Option<serde_json::Value> = serde_json::from_slice(answer.body()).ok();
    let message = body.as_ref().and_then(|b| b["error"]["message"].as_str());
    match message {
        Some(message) => format!("{} ({})", message, answer.status().as_u16()),
        None => format!("the server answered {}", answer.status()),
    }
}

//! A keep-alive HTTP/1.1 client: one connection per server, one request at a time, with a timeout per request.
//!
//! With one server it never retries a request that may have been sent, because that would hide the errors that a
//! drill counts. It only replaces an idle connection that is found closed *before* the request is sent, as every
//! client does.
//!
//! With several servers it uses them in turn. If a request has no response below 500 after [`RETRY_AFTER`], the
//! client abandons it and sends it once to another server.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response, header};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use tokio::task::JoinSet;

use crate::Endpoint;

/// Largest response body accepted; a longer one is an error. Seawall's responses are far smaller.
pub const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// Time from the start of a request to its retry on another server.
pub const RETRY_AFTER: Duration = Duration::from_secs(1);

/// Bytes of an error response that [`Client::describe_attempts`] quotes.
const QUOTE_BYTES_MAX: usize = 200;

/// Why a request got no response.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    /// The connection was refused or timed out, or its TLS handshake failed.
    #[error("cannot connect to {addr}")]
    Connect {
        addr: SocketAddr,
        #[source]
        source: io::Error,
    },
    /// The complete response did not arrive in time. The outcome of the request is unknown.
    #[error("request timed out")]
    Timeout,
    /// The connection broke or the response was not valid HTTP. The outcome of the request is unknown.
    #[error("the connection broke before the response was complete")]
    Broken(#[source] Box<dyn std::error::Error + Send + Sync>),
}

/// A connection to each server of an [`Endpoint`], opened lazily and reopened after an error.
#[derive(Debug)]
pub struct Client {
    endpoint: Endpoint,
    connect_timeout: Duration,
    connections: Vec<Option<Connection>>,
    /// The last request's attempts that got an error or an error response.
    attempts: Vec<String>,
    /// No attempt of the current request has ended yet.
    is_new_request: bool,
}

#[derive(Debug)]
struct Connection {
    sender: SendRequest<Full<Bytes>>,
    /// Drives the connection; aborted on drop.
    _driver: JoinSet<()>,
}

impl Client {
    /// Creates a client for `addr`. It connects on the first request.
    #[must_use]
    pub fn new(addr: SocketAddr, connect_timeout: Duration) -> Client {
        Client::for_endpoint(addr.into(), connect_timeout)
    }

    #[must_use]
    pub fn for_endpoint(endpoint: Endpoint, connect_timeout: Duration) -> Client {
        let connections = (0..endpoint.count()).map(|_| None).collect();
        Client { endpoint, connect_timeout, connections, attempts: Vec::new(), is_new_request: false }
    }

    /// The address of the first server.
    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        self.endpoint.addr(0)
    }

    /// Closes the idle connections. The next request opens a new one.
    pub fn disconnect(&mut self) {
        self.connections.fill_with(|| None);
    }

    /// For a report: what each server did with the last request, apart from responses below 400.
    #[must_use]
    pub fn describe_attempts(&self) -> String {
        self.attempts.join(", then ")
    }

    /// Sends one request and reads the whole response within `timeout`, including the time to connect. A retry on
    /// another server has the whole `timeout` too.
    ///
    /// # Errors
    /// See [`CallError`]. Any error closes the connection, because a late response may still arrive on it.
    pub async fn send(
        &mut self,
        mut request: Request<Full<Bytes>>,
        timeout: Duration,
    ) -> Result<Response<Bytes>, CallError> {
        self.add_headers(&mut request);
        let first = self.endpoint.next();
        self.is_new_request = true;
        if self.endpoint.count() == 1 || !self.endpoint.retries {
            return self.attempt(first, request, timeout).await;
        }
        let retry_time = tokio::time::sleep(RETRY_AFTER);
        match self.attempt(first, request.clone(), timeout.min(RETRY_AFTER)).await {
            Ok(response) if !response.status().is_server_error() => return Ok(response),
            _ => retry_time.await,
        }
        let second = self.endpoint.alternative_to(first);
        // An idle connection may lead to a host that has rebooted since, which would waste the only retry.
        self.connections[second] = None;
        self.attempt(second, request, timeout).await
    }

    fn add_headers(&self, request: &mut Request<Full<Bytes>>) {
        let headers = request.headers_mut();
        if let Some(Ok(host)) = self.endpoint.host().map(str::parse) {
            headers.insert(header::HOST, host);
        }
        if let Some(Ok(bearer)) = self.endpoint.token().map(|token| format!("Bearer {token}").parse()) {
            headers.entry(header::AUTHORIZATION).or_insert(bearer);
        }
    }

    async fn attempt(
        &mut self,
        server: usize,
        request: Request<Full<Bytes>>,
        timeout: Duration,
    ) -> Result<Response<Bytes>, CallError> {
        let timeout = self.endpoint.attempt_timeout.unwrap_or(timeout);
        let exchange = tokio::time::timeout(timeout, self.exchange(server, request));
        let result = exchange.await.unwrap_or(Err(CallError::Timeout));
        // Cleared only now, so that a caller that cancels a request can still describe the previous one.
        if std::mem::take(&mut self.is_new_request) {
            self.attempts.clear();
        }
        let addr = self.endpoint.addr(server);
        match &result {
            Ok(response) if response.status().as_u16() < 400 => {}
            Ok(response) => {
                let body = response.body();
                let quote = String::from_utf8_lossy(&body[..body.len().min(QUOTE_BYTES_MAX)]);
                self.attempts.push(format!("{addr}: {} {}", response.status().as_u16(), quote.trim()));
            }
            Err(error) => {
                self.connections[server] = None;
                let cause =
                    std::error::Error::source(error).map_or_else(|| error.to_string(), ToString::to_string);
                self.attempts.push(format!("{addr}: {cause}"));
            }
        }
        match &result {
            // The server is up, so it must not fall behind one that is down. The fault may be a backend's.
            Ok(response) if response.status().is_server_error() => {}
            result => self.endpoint.report(server, result.is_ok()),
        }
        result
    }

    async fn exchange(
        &mut self,
        server: usize,
        mut request: Request<Full<Bytes>>,
    ) -> Result<Response<Bytes>, CallError> {
        if let Some(connection) = &mut self.connections[server]
            && connection.sender.ready().await.is_ok()
        {
            match connection.sender.try_send_request(request).await {
                Ok(response) => return read_response(response).await,
                Err(mut error) => match error.take_message() {
                    Some(unsent) => request = unsent,
                    None => return Err(CallError::Broken(Box::new(error.into_error()))),
                },
            }
        }
        let connection = connect(&self.endpoint, server, self.connect_timeout).await?;
        match self.connections[server].insert(connection).sender.try_send_request(request).await {
            Ok(response) => read_response(response).await,
            Err(error) => Err(CallError::Broken(Box::new(error.into_error()))),
        }
    }
}

async fn connect(endpoint: &Endpoint, server: usize, timeout: Duration) -> Result<Connection, CallError> {
    let connect_error = |source| CallError::Connect { addr: endpoint.addr(server), source };
    let stream = endpoint.connect(server, timeout).await.map_err(connect_error)?;
    let (sender, connection) =
        http1::handshake(TokioIo::new(stream)).await.map_err(|error| CallError::Broken(Box::new(error)))?;
    let mut driver = JoinSet::new();
    driver.spawn(async move {
        // Connection errors reach the caller through the sender.
        let _ = connection.await;
    });
    Ok(Connection { sender, _driver: driver })
}

async fn read_response(response: Response<Incoming>) -> Result<Response<Bytes>, CallError> {
    let (head, body) = response.into_parts();
    let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await.map_err(CallError::Broken)?.to_bytes();
    Ok(Response::from_parts(head, body))
}

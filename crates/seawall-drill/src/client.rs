//! A keep-alive HTTP/1.1 client: one connection, one request at a time, with a timeout per request.
//!
//! It never retries a request that may have been sent, because that would hide the errors that a drill
//! counts. It only replaces an idle connection that is found closed *before* the request is sent, as every
//! client does.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use seawall_net::transport::Connector;
use tokio::task::JoinSet;

/// Largest response body accepted; a longer one is an error. Seawall's responses are far smaller.
pub const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// Why a request got no response.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CallError {
    /// The connection was refused or timed out.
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

/// A connection to one address, opened lazily and reopened after an error.
#[derive(Debug)]
pub struct Client {
    addr: SocketAddr,
    connector: Connector,
    connect_timeout: Duration,
    connection: Option<Connection>,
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
        Client { addr, connector: Connector::default(), connect_timeout, connection: None }
    }

    /// Opens connections with `connector`, for example by TLS.
    #[must_use]
    pub fn with_connector(self, connector: Connector) -> Client {
        Client { connector, ..self }
    }

    #[must_use]
    pub fn addr(&self) -> SocketAddr {
        self.addr
    }

    /// Sends one request and reads the whole response within `timeout`, including the time to connect.
    ///
    /// # Errors
    /// See [`CallError`]. Any error closes the connection, because a late response may still arrive on it.
    pub async fn send(
        &mut self,
        request: Request<Full<Bytes>>,
        timeout: Duration,
    ) -> Result<Response<Bytes>, CallError> {
        let result =
            tokio::time::timeout(timeout, self.exchange(request)).await.unwrap_or(Err(CallError::Timeout));
        if result.is_err() {
            self.connection = None;
        }
        result
    }

    async fn exchange(&mut self, mut request: Request<Full<Bytes>>) -> Result<Response<Bytes>, CallError> {
        if let Some(connection) = &mut self.connection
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
        let connection =
            self.connection.insert(connect(&self.connector, self.addr, self.connect_timeout).await?);
        match connection.sender.try_send_request(request).await {
            Ok(response) => read_response(response).await,
            Err(error) => Err(CallError::Broken(Box::new(error.into_error()))),
        }
    }
}

async fn connect(
    connector: &Connector,
    addr: SocketAddr,
    timeout: Duration,
) -> Result<Connection, CallError> {
    let connect_error = |source| CallError::Connect { addr, source };
    let stream = tokio::time::timeout(timeout, connector.connect(addr))
        .await
        .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
        .map_err(connect_error)?;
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

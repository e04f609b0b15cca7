//! An HTTP/1.1 client on one connection, for callers that must open it themselves. Others use [`crate::client`].

use std::convert::Infallible;

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::{BodyExt, Full, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncWrite};

/// Nothing is spawned or retried, so dropping it closes the connection.
pub struct HttpConnection<S: AsyncRead + AsyncWrite> {
    sender: http1::SendRequest<Full<Bytes>>,
    /// `None` once the connection has ended.
    driver: Option<http1::Connection<TokioIo<S>, Full<Bytes>>>,
}

/// The connection failed, or the response is malformed or too large.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct ConnectionError(Box<dyn std::error::Error + Send + Sync>);

fn failed(error: hyper::Error) -> ConnectionError {
    ConnectionError(Box::new(error))
}

impl<S: AsyncRead + AsyncWrite + Unpin> HttpConnection<S> {
    /// Takes over an established connection.
    pub async fn new(stream: S) -> Result<Self, ConnectionError> {
        let (sender, driver) = http1::handshake(TokioIo::new(stream)).await.map_err(failed)?;
        Ok(HttpConnection { sender, driver: Some(driver) })
    }

    /// Whether the connection outlasted the last call.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.driver.is_some()
    }

    /// Sends a request and reads a response of at most `body_max` bytes. The caller sets the time limit.
    pub async fn call(
        &mut self,
        request: Request<Bytes>,
        body_max: usize,
    ) -> Result<Response<Bytes>, ConnectionError> {
        let driver = &mut self.driver;
        let drive = async move {
            if let Some(running) = driver.as_mut() {
                // The exchange reports the connection's errors.
                drop(running.await);
            }
            // Fails a request that is still queued.
            *driver = None;
            std::future::pending::<Infallible>().await
        };

        tokio::select! {
            response = exchange(&mut self.sender, request, body_max) => response,
            never = drive => match never {},
        }
    }
}

async fn exchange(
    sender: &mut http1::SendRequest<Full<Bytes>>,
    request: Request<Bytes>,
    body_max: usize,
) -> Result<Response<Bytes>, ConnectionError> {
    let request = request.map(Full::new);
    sender.ready().await.map_err(failed)?;
    let (head, body) = sender.send_request(request).await.map_err(failed)?.into_parts();

    let body = Limited::new(body, body_max).collect().await.map_err(ConnectionError)?;
    Ok(Response::from_parts(head, body.to_bytes()))
}

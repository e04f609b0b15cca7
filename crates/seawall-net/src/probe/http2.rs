//! One HTTP/2 request on its own connection.

use std::pin::pin;

use bytes::Bytes;
use h2::RecvStream;
use http::request::Builder;
use http::{Request, Response, Uri, header};
use tokio::time::timeout;

use super::{Failure, Io, LINGER, RESPONSE_BYTES_MAX, USER_AGENT};

/// Returns the status of the final response.
pub(super) async fn get(stream: Box<dyn Io>, host: &str, path: &str, tls: bool) -> Result<u16, Failure> {
    exchange(stream, request(host, path, tls)?, None, |mut response| async move {
        let _ = timeout(LINGER, read_body(response.body_mut())).await;
        Ok(response.status().as_u16())
    })
    .await
}

pub(super) fn request(host: &str, path: &str, tls: bool) -> Result<Builder, Failure> {
    let uri = Uri::builder().scheme(if tls { "https" } else { "http" }).authority(host).path_and_query(path);
    let uri =
        uri.build().map_err(|e| Failure::new(format!("invalid host {host:?} or path {path:?}: {e}")))?;
    Ok(Request::builder().uri(uri).header(header::USER_AGENT, USER_AGENT))
}

/// Sends the request and drives the connection while `read` consumes the response.
pub(super) async fn exchange<T, F: Future<Output = Result<T, Failure>>>(
    stream: Box<dyn Io>,
    request: Builder,
    body: Option<Bytes>,
    read: impl FnOnce(Response<RecvStream>) -> F,
) -> Result<T, Failure> {
    let request = request.body(()).map_err(|e| Failure::new(format!("invalid request: {e}")))?;
    let unsent = |error| failure("cannot send the request", &error);
    // The window exceeds the limit on the body, so it never needs updating.
    let handshake = h2::client::Builder::new()
        .enable_push(false)
        .max_header_list_size(RESPONSE_BYTES_MAX as u32)
        .initial_window_size(2 * RESPONSE_BYTES_MAX as u32)
        .initial_connection_window_size(2 * RESPONSE_BYTES_MAX as u32)
        .handshake::<_, Bytes>(stream);
    let (client, connection) = handshake.await.map_err(unsent)?;
    // The connection's errors also reach the stream, at the latest when this block drops it.
    let mut connection = pin!(async move {
        let _ = connection.await;
    });
    let mut call = pin!(async move {
        let mut client = client.ready().await.map_err(unsent)?;
        let (response, mut sender) = client.send_request(request, body.is_none()).map_err(unsent)?;
        if let Some(body) = body {
            sender.send_data(body, true).map_err(unsent)?;
        }
        read(response.await.map_err(|e| failure("no response", &e))?).await
    });
    tokio::select! {
        result = &mut call => {
            // With its last handle gone, the connection sends GOAWAY and closes.
            let _ = timeout(LINGER, connection).await;
            result
        }
        () = &mut connection => call.await,
    }
}

pub(super) async fn read_body(body: &mut RecvStream) -> Result<Vec<u8>, Failure> {
    let mut bytes = Vec::new();
    while let Some(chunk) = body.data().await {
        bytes.extend_from_slice(&chunk.map_err(|e| failure("incomplete response", &e))?);
        if bytes.len() > RESPONSE_BYTES_MAX {
            return Err(Failure::new(format!("the response is larger than {RESPONSE_BYTES_MAX} bytes")));
        }
    }
    Ok(bytes)
}

pub(super) fn failure(context: &str, error: &h2::Error) -> Failure {
    match error.get_io() {
        Some(error) => Failure::from_io(context, error),
        None => Failure::new(format!("{context}: HTTP/2 {error}")),
    }
}

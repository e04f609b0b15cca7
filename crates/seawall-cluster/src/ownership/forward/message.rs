//! The heads and bodies of forwarded requests and their responses.

use std::time::Duration;

use axum::BoxError;
use axum::body::{Body, HttpBody};
use axum::response::Response;
use bytes::BytesMut;
use futures_util::{FutureExt, StreamExt, stream};
use http::header::{CONNECTION, CONTENT_TYPE, EXPECT, TE, TRAILER, TRANSFER_ENCODING, UPGRADE};
use http::request::Parts;
use http::{HeaderMap, Version};
use seawall_net::access::ClientAddr;
use seawall_net::client::{Payload, ResponseBody};
use seawall_net::problem::Problem;

/// A request body up to this size is kept, so that it can be sent to another owner. A larger one is streamed.
const BUFFERED_MAX: usize = 1 << 20;

pub(super) async fn buffer(body: Body) -> Result<Payload, Problem> {
    let (mut rest, mut start) = (body.into_data_stream(), BytesMut::new());
    while let Some(chunk) = rest.next().await {
        let incomplete =
            |_| Problem::bad_request("the request body ended early").with_code("incomplete_body");
        start.extend_from_slice(&chunk.map_err(incomplete)?);
        if start.len() > BUFFERED_MAX {
            let whole = stream::iter([Ok(start.freeze())]).chain(rest);
            return Ok(Payload::Stream(Some(Body::from_stream(whole))));
        }
    }
    Ok(Payload::Kept(start.freeze()))
}

pub(super) fn take(payload: &mut Payload) -> Body {
    match payload {
        Payload::Kept(bytes) => Body::from(bytes.clone()),
        Payload::Stream(body) => body.take().unwrap_or_default(),
    }
}

/// The caller's head, without hop-by-hop headers and with the real client in `X-Forwarded-For`.
pub(super) fn forwarded_head(original: &Parts) -> Parts {
    let mut head = original.clone();
    head.version = Version::HTTP_11;
    head.extensions.clear();
    remove_hop_by_hop(&mut head.headers);
    head.headers.remove(EXPECT);
    if let Some(client) = original.extensions.get::<ClientAddr>() {
        client.write_headers(&mut head.headers);
    }
    head
}

/// Headers that `Connection` names are kept: otherwise a caller could remove those that the owner checks.
fn remove_hop_by_hop(headers: &mut HeaderMap) {
    for name in [CONNECTION, TE, TRAILER, TRANSFER_ENCODING, UPGRADE] {
        headers.remove(name);
    }
    headers.remove("keep-alive");
}

/// Streams the owner's response. Once `replaced` has completed, a silence of `silence_max` fails the body.
pub(super) fn relay(
    response: Response<ResponseBody>,
    replaced: impl Future<Output = ()> + Send + 'static,
    silence_max: Duration,
) -> Response {
    let (mut head, body) = response.into_parts();
    remove_hop_by_hop(&mut head.headers);
    if body.is_end_stream() {
        return Response::from_parts(head, Body::new(body));
    }
    let state = (Body::new(body).into_data_stream(), replaced.boxed().shared());
    let chunks = stream::unfold(state, move |(mut body, replaced)| async move {
        let silent = replaced.clone().then(|()| tokio::time::sleep(silence_max));
        let chunk = tokio::select! {
            chunk = body.next() => chunk?.map_err(BoxError::from),
            () = silent => Err("the former owner stopped responding".into()),
        };
        Some((chunk, (body, replaced)))
    });
    Response::from_parts(head, Body::from_stream(chunks))
}

/// Ends a stream of server-sent events when the future from `end` completes, which makes the client reconnect.
pub(super) fn end_events_on<F>(response: Response, end: impl FnOnce() -> F) -> Response
where
    F: Future<Output = ()> + Send + 'static,
{
    if response.headers().get(CONTENT_TYPE).is_none_or(|media_type| media_type != "text/event-stream") {
        return response;
    }
    response.map(|body| Body::from_stream(body.into_data_stream().take_until(end())))
}

//! Requests that the handler makes itself, such as those to an authentication service.

use std::future::poll_fn;
use std::io;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use crate::auth;
use crate::body::Source;
use crate::handler::{Failure, FailureKind, Target};
use crate::message::{BodyLength, INTERIM_MAX, Reply, Request, Response};
use crate::upstream::{CallContext, Sharing, Upstream};
use crate::worker::Worker;

/// Sends an idempotent request without a body over the current worker's connections, and reads the whole response.
/// Only connecting has a timeout, so the caller must limit the total time.
///
/// # Errors
/// The backend failed, the response body exceeds `body_max`, or this is not a worker's thread.
pub async fn fetch(target: &Target, request: &Request, body_max: usize) -> Result<Reply, Failure> {
    let worker =
        Worker::current().ok_or_else(|| Failure::new(FailureKind::Local, false, "not on a proxy thread"))?;
    let sharing = if auth::has_login(&request.fields) { Sharing::Private } else { Sharing::Shared };
    let now = worker.clock.now();
    let context = CallContext { number: target.number, traceparent: target.traceparent, deadline: None, now };
    let mut pooled = match sharing {
        Sharing::Shared => worker.pool.checkout(&target.endpoint, true, now),
        Sharing::Private => None,
    };

    loop {
        let is_reused = pooled.is_some();
        let mut upstream = match pooled.take() {
            Some(upstream) => upstream,
            None => worker.pool.connect(target, Duration::ZERO, sharing).await?,
        };
        let result = exchange(&mut *upstream, request, &context, body_max).await;
        match result {
            Ok(reply) => {
                if sharing == Sharing::Shared {
                    upstream.recycle(&worker.pool, worker.clock.now());
                }
                return Ok(reply);
            }
            Err(error) if is_reused && upstream.may_be_stale(&error) => {}
            Err(error) => return Err(Failure::new(FailureKind::Broken, upstream.was_reached(&error), error)),
        }
    }
}

async fn exchange(
    upstream: &mut dyn Upstream,
    request: &Request,
    context: &CallContext,
    body_max: usize,
) -> io::Result<Reply> {
    upstream.send_head(request, context)?;
    poll_fn(|cx| upstream.sink().poll_flush(cx)).await?;

    let response = final_head(upstream, request).await?;
    let mut body = Vec::new();
    if response.body != BodyLength::None {
        poll_fn(|cx| poll_body(cx, upstream.source(), &mut body, body_max)).await?;
    }
    Ok(Reply { status: response.status, fields: response.fields, body: body.into() })
}

async fn final_head(upstream: &mut dyn Upstream, request: &Request) -> io::Result<Response> {
    for _ in 0..=INTERIM_MAX {
        let mut response = poll_fn(|cx| upstream.poll_head(cx, request)).await?;
        if !response.status.is_informational() {
            // A 304 may have one, and a reply must not.
            response.fields.remove("content-length");
            return Ok(response);
        }
    }
    Err(io::Error::other("too many interim responses"))
}

fn poll_body(
    cx: &mut Context<'_>,
    source: &mut dyn Source,
    body: &mut Vec<u8>,
    max: usize,
) -> Poll<io::Result<()>> {
    loop {
        let frame = ready!(source.poll_frame(cx))?;
        if body.len() + frame.data.len() > max {
            return Poll::Ready(Err(io::Error::other(format!("the response body exceeds {max} bytes"))));
        }
        body.extend_from_slice(frame.data);
        if frame.is_last {
            return Poll::Ready(Ok(()));
        }
    }
}

//! Sends the responses that come from no backend: the handler's replies and files.

use std::future::poll_fn;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use http::{Method, StatusCode};

use super::relay::end_after;
use super::{Downstream, grpc_error};
use crate::body::{Frame, PumpError, Sink};
use crate::content::{Content, Part};
use crate::encoding::{self, Encoding};
use crate::fields::Fields;
use crate::handler::End;
use crate::message::{self, BodyLength, Reply, Request, Response};
use crate::parts::Parts;
use crate::timer::Timer;
use crate::worker::Worker;

/// How long a client may take to accept a [`Reply`].
const REPLY_TIMEOUT: Duration = Duration::from_secs(60);

/// Sends a response that the proxy generated.
pub(crate) async fn reply(
    worker: &Worker,
    request: &Request,
    reply: Reply,
    downstream: &mut dyn Downstream,
    timer: &mut Timer,
) -> End {
    let Reply { status, fields, body } = reply;
    let mut response = head(request, status, fields, BodyLength::Known(body.len() as u64));
    let now = worker.clock.now();
    worker.add_default_fields(&mut response.fields, now);
    let deadline = now + REPLY_TIMEOUT;
    let sent = poll_fn(|cx| {
        downstream.discard_body(cx);
        downstream.send_head(&response, false)?;
        match response.body {
            BodyLength::None => Poll::Ready(Ok(())),
            _ => Poll::Ready(downstream.sink().send(cx, Frame::last(&body, None))),
        }
    });
    if sent.await.is_err() {
        return End::Abandoned;
    }
    poll_fn(|cx| match downstream.sink().poll_flush(cx) {
        Poll::Ready(Ok(())) => Poll::Ready(End::Complete),
        Poll::Pending if !timer.expired(cx, deadline, worker.clock.now()) => Poll::Pending,
        _ => Poll::Ready(End::Abandoned),
    })
    .await
}

/// Sends a response whose body is read meanwhile.
pub(super) async fn serve(
    worker: &Worker,
    request: &Request,
    content: Content,
    downstream: &mut dyn Downstream,
    timer: &mut Timer,
) -> End {
    let Content { status, fields, parts, encoder, idle_timeout, on_end } = content;
    let length = match encoder {
        Some(_) => BodyLength::Unknown,
        None => BodyLength::Known(parts.iter().map(Part::size).sum()),
    };
    let mut response = head(request, status, fields, length);
    let mut active_at = worker.clock.coarse();
    worker.add_default_fields(&mut response.fields, active_at);

    let mut body = Body { parts: Parts::new(parts), has_ended: response.body == BodyLength::None, moved: 0 };
    let mut encoding = encoder.map(Encoding::boxed);
    let mut unsent_head = Some(response);
    let end = poll_fn(|cx| {
        if let Some(response) = unsent_head.take() {
            downstream.discard_body(cx);
            if downstream.send_head(&response, false).is_err() {
                return Poll::Ready(End::Abandoned);
            }
        }

        let before = body.moved;
        match encoding::with_sink(encoding.as_deref_mut(), downstream.sink(), |sink| {
            body.poll(cx, worker, sink)
        }) {
            Poll::Ready(Ok(())) => return Poll::Ready(End::Complete),
            Poll::Ready(Err(error)) => return Poll::Ready(end_after(&error)),
            Poll::Pending => {}
        }

        let now = worker.clock.coarse();
        if body.moved > before {
            active_at = now;
        }
        if timer.expired(cx, active_at + idle_timeout, now) {
            Poll::Ready(End::TimedOut)
        } else {
            Poll::Pending
        }
    })
    .await;

    if let Some(on_end) = on_end {
        on_end(end, encoding.map_or(body.moved, |encoding| encoding.sent), worker.clock.now());
    }
    end
}

/// The head of a response to `request`. `body` is what a GET would receive.
fn head(request: &Request, status: StatusCode, fields: Fields, body: BodyLength) -> Response {
    let mut response = Response { status, reason: None, fields, body };
    if request.is_grpc() && status.as_u16() >= 400 {
        response = Response { fields: grpc_error(status), ..Response::default() };
        response.fields.push("content-type", "application/grpc");
    } else if message::is_bodiless(status) {
        response.body = BodyLength::None;
    } else if request.method == Method::HEAD {
        if let BodyLength::Known(length) = body {
            response.fields.push("content-length", itoa::Buffer::new().format(length));
        }
        response.body = BodyLength::None;
    }
    response
}

/// The progress of sending a [`Content`]'s parts.
struct Body {
    parts: Parts,
    has_ended: bool,
    /// Bytes that the sink has taken, before any encoding.
    moved: u64,
}

impl Body {
    fn poll(
        &mut self,
        cx: &mut Context<'_>,
        worker: &Worker,
        sink: &mut dyn Sink,
    ) -> Poll<Result<(), PumpError>> {
        while !self.has_ended {
            if let Some(connection) = sink.as_http1()
                && let Some(len) = ready!(self.parts.poll_sendfile(cx, connection))?
            {
                self.moved += len as u64;
                continue;
            }

            ready!(sink.poll_ready(cx)).map_err(PumpError::Write)?;
            let data = ready!(self.parts.poll_read(cx, &worker.tasks)).map_err(PumpError::Read)?;
            self.has_ended = self.parts.queue.is_empty();
            sink.send(cx, Frame { data: &data, is_last: self.has_ended, trailers: None })
                .map_err(PumpError::Write)?;
            self.moved += data.len() as u64;
        }
        sink.poll_flush(cx).map_err(PumpError::Write)
    }
}

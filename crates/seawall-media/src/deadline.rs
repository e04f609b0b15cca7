//! Gives uploads more time than other requests. A server has one time limit, so it gets that of uploads, and a layer
//! lowers it again for everything else.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, Bytes, HttpBody};
use axum::extract::Request;
use axum::middleware::map_request;
use http_body::{Frame, SizeHint};
use seawall_net::host::Host;
use seawall_policy::deadline::Deadline;
use tokio::time::{Sleep, sleep};

/// 10 MiB at 280 kbit/s.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(300);

/// Returns the wrapped router and the time limit for its server. `timeout` is that of requests other than uploads.
pub fn with_upload_deadline(
    router: Router,
    timeout: Duration,
    is_upload: fn(&Request) -> bool,
    host: &Host,
) -> (Router, Duration) {
    let clock = host.clock.clone();
    let lower = move |mut request: Request| {
        if !is_upload(&request) {
            let limit = Deadline::after(clock.now(), timeout);
            let deadline =
                request.extensions().get::<Deadline>().map_or(limit, |deadline| limit.min(*deadline));
            request.extensions_mut().insert(deadline);
            request = request.map(|body| within(body, deadline.remaining(clock.now())));
        }
        std::future::ready(request)
    };
    (router.layer(map_request(lower)), timeout.max(UPLOAD_TIMEOUT))
}

/// A body that fails unless it arrives in time. A slow one holds an admission permit.
fn within(body: Body, timeout: Duration) -> Body {
    if body.is_end_stream() { body } else { Body::new(TimeoutBody { body, timer: Box::pin(sleep(timeout)) }) }
}

struct TimeoutBody {
    body: Body,
    timer: Pin<Box<Sleep>>,
}

impl HttpBody for TimeoutBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        match Pin::new(&mut self.body).poll_frame(cx) {
            Poll::Pending => {
                self.timer.as_mut().poll(cx).map(|()| Some(Err(axum::Error::new("the body is late"))))
            }
            frame => frame,
        }
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

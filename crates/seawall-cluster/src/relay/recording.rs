//! Keeps a request body while a handler reads it. Buffering it first would defeat the checks that run before the body
//! is read, such as rate limits.

use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, ready};

use axum::body::{Body, HttpBody};
use bytes::Bytes;
use http_body::{Frame, SizeHint};

/// A larger body is not kept, so its request cannot be repeated.
const BYTES_MAX: usize = 1 << 20;

type PollFrame = Poll<Option<Result<Frame<Bytes>, axum::Error>>>;

/// `None` for an empty body.
pub(super) struct Recording(Option<Reader>);

#[derive(Clone)]
struct Reader(Arc<Mutex<Recorder>>);

struct Recorder {
    rest: Body,
    /// `None` once the body has failed or exceeded the limit.
    kept: Option<Vec<u8>>,
}

impl Recording {
    pub(super) fn new(rest: Body) -> Recording {
        let is_empty = rest.is_end_stream();
        Recording(
            (!is_empty).then(|| Reader(Arc::new(Mutex::new(Recorder { rest, kept: Some(Vec::new()) })))),
        )
    }

    /// The body for the first handler.
    pub(super) fn body(&self) -> Body {
        self.0.clone().map_or_else(Body::empty, Body::new)
    }

    /// Reads what the handler has not, and returns the whole body.
    pub(super) async fn finish(self) -> Option<Bytes> {
        let Some(reader) = self.0 else { return Some(Bytes::new()) };
        std::future::poll_fn(|cx| {
            let mut recorder = reader.lock();
            while recorder.kept.is_some() && ready!(recorder.poll_frame(cx)).is_some() {}
            Poll::Ready(recorder.kept.take().map(Bytes::from))
        })
        .await
    }
}

impl Reader {
    fn lock(&self) -> MutexGuard<'_, Recorder> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl HttpBody for Reader {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> PollFrame {
        self.lock().poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.lock().rest.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.lock().rest.size_hint()
    }
}

impl Recorder {
    fn poll_frame(&mut self, cx: &mut Context<'_>) -> PollFrame {
        let next = ready!(Pin::new(&mut self.rest).poll_frame(cx));
        match (next.as_ref().map(|frame| frame.as_ref().map(Frame::data_ref)), &mut self.kept) {
            // A body need not support another poll after its end.
            (None, _) => self.rest = Body::empty(),
            (Some(Ok(None)), _) => {}
            (Some(Ok(Some(data))), Some(kept)) if kept.len() + data.len() <= BYTES_MAX => {
                kept.extend_from_slice(data);
            }
            _ => self.kept = None,
        }
        Poll::Ready(next)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::{StreamExt, stream};

    use super::*;

    fn recording(chunks: Vec<Result<Vec<u8>, &'static str>>) -> Recording {
        Recording::new(Body::from_stream(stream::iter(chunks)))
    }

    #[tokio::test]
    async fn whole_body_is_kept_however_much_the_handler_read() {
        for read in 0..4 {
            let recording = recording(vec![Ok(b"ab".into()), Ok(b"c".into())]);
            recording.body().into_data_stream().take(read).count().await;
            assert_eq!(recording.finish().await.unwrap(), "abc");
        }
    }

    #[tokio::test]
    async fn oversized_or_broken_body_is_not_kept() {
        for last in [Ok(vec![0; BYTES_MAX]), Err("reset")] {
            assert_eq!(recording(vec![Ok(b"a".into()), last]).finish().await, None);
        }
    }
}

//! Pipelines message writes, in id order.
//!
//! The store's writer takes batches in the order in which their futures are first polled, and completes them
//! in that order, one group commit at a time. So each future is polled once when pushed, and after that only
//! the front one is polled.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};

use seawall_store::WriteOutcome;

use super::limits::IN_FLIGHT_MAX;

// `Sync` is required because the actor is borrowed across an await; the future is never shared.
type WriteFuture = Pin<Box<dyn Future<Output = WriteOutcome> + Send + Sync>>;

/// Writes in flight, each with its context.
pub(super) struct Pipeline<T>(VecDeque<(T, Stage)>);

enum Stage {
    Pending(WriteFuture),
    Complete(WriteOutcome),
}

impl<T> Pipeline<T> {
    pub(super) fn new() -> Pipeline<T> {
        Pipeline(VecDeque::new())
    }

    /// Starts a write, ordered after all earlier ones.
    pub(super) async fn push(
        &mut self,
        context: T,
        write: impl Future<Output = WriteOutcome> + Send + Sync + 'static,
    ) {
        let mut write: WriteFuture = Box::pin(write);
        let first_poll = poll_fn(|cx| Poll::Ready(write.as_mut().poll(cx))).await;
        let stage = match first_poll {
            Poll::Ready(result) => Stage::Complete(result),
            Poll::Pending => Stage::Pending(write),
        };
        self.0.push_back((context, stage));
    }

    /// Waits for the oldest write to complete. Stays pending while the pipeline is empty.
    pub(super) async fn next(&mut self) -> (T, WriteOutcome) {
        poll_fn(|cx| self.poll_next(cx)).await
    }

    fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<(T, WriteOutcome)> {
        let Some((_, stage)) = self.0.front_mut() else { return Poll::Pending };
        if let Stage::Pending(write) = stage {
            match write.as_mut().poll(cx) {
                Poll::Ready(result) => *stage = Stage::Complete(result),
                Poll::Pending => return Poll::Pending,
            }
        }
        match self.0.pop_front() {
            Some((context, Stage::Complete(result))) => Poll::Ready((context, result)),
            _ => Poll::Pending,
        }
    }

    pub(super) fn has_capacity(&self) -> bool {
        self.0.len() < IN_FLIGHT_MAX
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

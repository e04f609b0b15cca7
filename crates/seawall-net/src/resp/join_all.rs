//! Runs several futures concurrently.

use std::pin::Pin;
use std::task::{Context, Poll};

/// Waits for all futures and returns their outputs in input order. Every wake-up polls all unfinished
/// futures, so keep their number small.
pub(super) struct JoinAll<F: Future>(Vec<Slot<F>>);

enum Slot<F: Future> {
    Waiting(Pin<Box<F>>),
    Done(F::Output),
}

impl<F: Future> JoinAll<F> {
    pub(super) fn new(futures: impl Iterator<Item = F>) -> JoinAll<F> {
        JoinAll(futures.map(|future| Slot::Waiting(Box::pin(future))).collect())
    }
}

impl<F: Future> Unpin for JoinAll<F> {}

impl<F: Future> Future for JoinAll<F> {
    type Output = Vec<F::Output>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let mut is_done = true;
        for slot in &mut self.0 {
            if let Slot::Waiting(future) = slot {
                match future.as_mut().poll(cx) {
                    Poll::Ready(output) => *slot = Slot::Done(output),
                    Poll::Pending => is_done = false,
                }
            }
        }
        if !is_done {
            return Poll::Pending;
        }
        let done = std::mem::take(&mut self.0).into_iter().filter_map(|slot| match slot {
            Slot::Done(output) => Some(output),
            Slot::Waiting(_) => None,
        });
        Poll::Ready(done.collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::sync::oneshot;

    #[tokio::test]
    async fn outputs_keep_input_order() {
        let (first, first_done) = oneshot::channel();
        let (second, second_done) = oneshot::channel();
        let both = JoinAll::new([first_done, second_done].into_iter());
        let send = async {
            second.send(2).unwrap();
            tokio::task::yield_now().await;
            first.send(1).unwrap();
        };
        let (outputs, ()) = tokio::join!(both, send);
        assert_eq!(outputs, [Ok(1), Ok(2)]);
    }
}

//! Keeps a burst of TLS handshakes from delaying the runtime's other tasks.
//!
//! A runtime polls ready tasks in order, so a Raft heartbeat or a lease renewal would wait behind the signatures of
//! every client that reconnects after a fault. The lost leadership then makes more clients reconnect.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use tokio::sync::Semaphore;

/// Limits how many futures are queued to run at once. One that waits for its peer holds no permit, so a slow client
/// cannot block the others.
pub(super) struct Pacer(Semaphore);

impl Pacer {
    pub(super) fn new(workers: usize) -> Pacer {
        Pacer(Semaphore::new(workers.max(1)))
    }

    /// Runs `future`, letting the tasks that are ready go first before each poll.
    pub(super) async fn run<F: Future>(&self, future: F) -> F::Output {
        let mut future = pin!(future);
        loop {
            let permit = self.0.acquire().await;
            tokio::task::yield_now().await;
            let mut permit = Some(permit);
            // Polls once, and completes with `None` at the next wake-up.
            let step = poll_fn(|cx| match permit.take() {
                Some(_permit) => future.as_mut().poll(cx).map(Some),
                None => Poll::Ready(None),
            });
            if let Some(output) = step.await {
                return output;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::sync::oneshot;
    use tokio::task::JoinSet;

    use super::*;

    #[tokio::test]
    async fn burst_neither_delays_other_tasks_nor_waits_for_a_silent_peer() {
        let (pacer, done) = (Arc::new(Pacer::new(1)), Arc::new(AtomicUsize::new(0)));
        let (mut silent, mut burst, mut other) = (JoinSet::new(), JoinSet::new(), JoinSet::new());
        let ((peer, message), own) = (oneshot::channel::<()>(), pacer.clone());
        silent.spawn(async move { own.run(message).await });
        for _ in 0..20 {
            let (pacer, done) = (pacer.clone(), done.clone());
            burst.spawn(async move { pacer.run(async { done.fetch_add(1, Ordering::Relaxed) }).await });
        }
        other.spawn(async move { done.load(Ordering::Relaxed) });
        assert_eq!(other.join_all().await, [0]);
        assert_eq!(burst.join_all().await.len(), 20);
        peer.send(()).unwrap();
        assert_eq!(silent.join_all().await, [Ok(())]);
    }
}

//! Keeps a burst of TLS handshakes from delaying the runtime's other tasks.
//!
//! A runtime polls ready tasks in order, so a Raft heartbeat or a lease renewal would wait behind the signatures of
//! every client that reconnects after a fault. The lost leadership then makes more clients reconnect.

use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;

use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::sync::{Semaphore, SemaphorePermit};

/// Limits how many futures are queued to run at once. One that waits for its peer holds no permit, so a slow client
/// cannot block the others.
pub(super) struct Pacer {
    first_steps: Semaphore,
    /// Separate, so that a handshake that has begun does not wait behind all new clients again.
    later_steps: Semaphore,
}

impl Pacer {
    pub(super) fn new(workers: usize) -> Pacer {
        Pacer { first_steps: Semaphore::new(workers.max(1)), later_steps: Semaphore::new(workers.max(1)) }
    }

    /// Waits for a client's first turn. `None` as soon as it has closed the connection: under overload, the turns of
    /// clients that have given up would make the next ones give up too.
    pub(super) async fn admit(&self, client: &TcpStream) -> Option<SemaphorePermit<'_>> {
        tokio::select! {
            biased;
            // Unlike `READABLE`, this reports the end of the input and ignores unread bytes.
            _ = client.ready(Interest::PRIORITY) => None,
            permit = self.first_steps.acquire() => permit.ok(),
        }
    }

    /// Runs `future`, letting the tasks that are ready go first before each poll.
    pub(super) async fn run<F: Future>(&self, first_turn: SemaphorePermit<'_>, future: F) -> F::Output {
        let mut future = pin!(future);
        let mut permit = Some(first_turn);
        loop {
            tokio::task::yield_now().await;
            // Polls once, and completes with `None` at the next wake-up.
            let step = poll_fn(|cx| match permit.take() {
                Some(_permit) => future.as_mut().poll(cx).map(Some),
                None => Poll::Ready(None),
            });
            if let Some(output) = step.await {
                return output;
            }
            permit = self.later_steps.acquire().await.ok();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;
    use tokio::sync::oneshot;
    use tokio::task::JoinSet;

    use super::*;

    async fn run<F: Future>(pacer: &Pacer, future: F) -> F::Output {
        pacer.run(pacer.first_steps.acquire().await.unwrap(), future).await
    }

    #[tokio::test]
    async fn client_that_has_given_up_leaves_the_queue_without_a_turn() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        client.write_all(b"hello").await.unwrap();
        accepted.peek(&mut [0]).await.unwrap();

        let pacer = Pacer::new(1);
        let _only_turn = pacer.admit(&accepted).await.unwrap();
        let (turn, ()) = tokio::join!(pacer.admit(&accepted), async move { drop(client) });
        assert!(turn.is_none());
    }

    #[tokio::test]
    async fn burst_neither_delays_other_tasks_nor_waits_for_a_silent_peer() {
        let (pacer, done) = (Arc::new(Pacer::new(1)), Arc::new(AtomicUsize::new(0)));
        let (mut silent, mut burst, mut other) = (JoinSet::new(), JoinSet::new(), JoinSet::new());
        let ((peer, message), own) = (oneshot::channel::<()>(), pacer.clone());
        silent.spawn(async move { run(&own, message).await });
        for _ in 0..20 {
            let (pacer, done) = (pacer.clone(), done.clone());
            burst.spawn(async move { run(&pacer, async { done.fetch_add(1, Ordering::Relaxed) }).await });
        }
        other.spawn(async move { done.load(Ordering::Relaxed) });
        assert_eq!(other.join_all().await, [0]);
        assert_eq!(burst.join_all().await.len(), 20);
        peer.send(()).unwrap();
        assert_eq!(silent.join_all().await, [Ok(())]);
    }
}

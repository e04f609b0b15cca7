//! Keeps a burst of TLS handshakes from delaying the runtime's other tasks.
//!
//! A runtime polls ready tasks in order, so a Raft heartbeat or a lease renewal would wait behind the signatures of
//! every client that reconnects after a fault. The lost leadership then makes more clients reconnect.
//!
//! The newest client goes first. Once clients arrive faster than they are served, the oldest is always about to time out.
//! In order of arrival every handshake would be wasted, and the retries would keep it that way.

use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::Poll;

use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::sync::{Notify, Semaphore};

/// Limits how many futures are queued to run at once. One that waits for its peer holds no permit, so a slow client
/// cannot block the others.
pub(super) struct Pacer {
    first_steps: Semaphore,
    /// The clients that wait for `first_steps`, whose own queue is in order of arrival.
    waiting: Notify,
    /// Separate, so that a handshake that has begun does not wait behind all new clients again.
    later_steps: Semaphore,
}

/// The permit for a client's first step. Dropping it wakes the newest waiting client.
pub(super) struct FirstTurn<'a>(&'a Pacer);

impl Drop for FirstTurn<'_> {
    fn drop(&mut self) {
        self.0.first_steps.add_permits(1);
        self.0.waiting.notify_last();
    }
}

impl Pacer {
    pub(super) fn new(workers: usize) -> Pacer {
        Pacer {
            first_steps: Semaphore::new(workers.max(1)),
            waiting: Notify::new(),
            later_steps: Semaphore::new(workers.max(1)),
        }
    }

    /// Waits for a client's first turn. `None` as soon as it has closed the connection: under overload, the turns of
    /// clients that have given up would make the next ones give up too.
    pub(super) async fn admit(&self, client: &TcpStream) -> Option<FirstTurn<'_>> {
        tokio::select! {
            biased;
            // Unlike `READABLE`, this reports the end of the input and ignores unread bytes.
            _ = client.ready(Interest::PRIORITY) => None,
            turn = self.first_turn() => Some(turn),
        }
    }

    async fn first_turn(&self) -> FirstTurn<'_> {
        // Each further round means that a newer client has taken the permit.
        loop {
            let mut released = pin!(self.waiting.notified());
            released.as_mut().enable();
            if let Ok(permit) = self.first_steps.try_acquire() {
                permit.forget();
                return FirstTurn(self);
            }
            released.await;
        }
    }

    /// Runs `future`, letting the tasks that are ready go first before each poll.
    pub(super) async fn run<F: Future>(&self, first_turn: FirstTurn<'_>, future: F) -> F::Output {
        let mut future = pin!(future);
        if let Some(output) = step(first_turn, future.as_mut()).await {
            return output;
        }
        loop {
            if let Some(output) = step(self.later_steps.acquire().await, future.as_mut()).await {
                return output;
            }
        }
    }
}

/// Polls `future` once and releases `permit`. Unless that completes it, returns `None` at its next wake-up.
async fn step<P, F: Future>(permit: P, mut future: Pin<&mut F>) -> Option<F::Output> {
    tokio::task::yield_now().await;
    let mut permit = Some(permit);
    poll_fn(|cx| match permit.take() {
        Some(_permit) => future.as_mut().poll(cx).map(Some),
        None => Poll::Ready(None),
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::{Context, Waker};

    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;
    use tokio::sync::oneshot;
    use tokio::task::JoinSet;

    use super::*;

    async fn run<F: Future>(pacer: &Pacer, future: F) -> F::Output {
        pacer.run(pacer.first_turn().await, future).await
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

    #[test]
    fn handshakes_are_not_wasted_while_clients_arrive_faster_than_they_are_served() {
        // In rounds. Each has three arrivals and one turn.
        const TIMEOUT: usize = 10;
        const HANDSHAKE_AND_REQUEST: usize = 3;
        let pacer = Pacer::new(1);
        let mut cx = Context::from_waker(Waker::noop());
        let mut turn = pin!(pacer.first_turn()).poll(&mut cx);
        let mut clients: Vec<(usize, _)> = Vec::new();

        for round in 0..100 {
            clients.retain(|(arrived, _)| round - arrived < TIMEOUT);
            clients.extend([(); 3].map(|()| (round, Box::pin(pacer.first_turn()))));
            assert!(clients.iter_mut().all(|(_, client)| client.as_mut().poll(&mut cx).is_pending()));

            drop(turn);
            // The client that was woken gives up, and must pass its turn on.
            clients.pop();
            let polls = clients.iter_mut().map(|(_, client)| client.as_mut().poll(&mut cx));
            let (index, next) = polls.enumerate().find(|(_, poll)| poll.is_ready()).unwrap();
            turn = next;
            assert!(round + HANDSHAKE_AND_REQUEST <= clients.remove(index).0 + TIMEOUT, "round {round}");
        }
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

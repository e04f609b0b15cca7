//! Lets the reads that arrive together share one read barrier.
//!
//! A barrier of its own costs a read a timer and two wake-ups across threads, and the first of a burst would start a
//! round of messages alone. So a batch stays open while the runtime runs the tasks that are ready. It closes *before* its
//! barrier starts, which therefore covers every write that was acknowledged before any of its reads.

use std::sync::Arc;

use parking_lot::Mutex;
use seawall_consensus::RequestError;
use seawall_net::tasks::Tasks;
use tokio::sync::watch;

type Outcome = Result<(), RequestError>;

#[derive(Default)]
pub(crate) struct ReadBarriers {
    /// The batch whose barrier has not started.
    open: Arc<Mutex<Option<watch::Receiver<Outcome>>>>,
}

impl ReadBarriers {
    /// Waits for a barrier that starts after this call. `barrier` is called only for the first read of a batch, and its
    /// future must do nothing until it is polled.
    pub(crate) async fn wait<F>(&self, tasks: &Tasks, barrier: impl FnOnce() -> F) -> Outcome
    where
        F: Future<Output = Outcome> + Send + 'static,
    {
        let mut batch = self.join(tasks, barrier);
        batch.changed().await.map_err(|_| RequestError::OutcomeUnknown)?;
        *batch.borrow()
    }

    fn join<F>(&self, tasks: &Tasks, barrier: impl FnOnce() -> F) -> watch::Receiver<Outcome>
    where
        F: Future<Output = Outcome> + Send + 'static,
    {
        let mut open = self.open.lock();
        if let Some(batch) = open.as_ref() {
            return batch.clone();
        }
        let (done, batch) = watch::channel(Err(RequestError::OutcomeUnknown));
        *open = Some(batch.clone());
        drop(open);

        // A task of its own, because the first read may be cancelled.
        let open = self.open.clone();
        let barrier = barrier();
        tasks.connection("registry read barrier", async move {
            tokio::task::yield_now().await;
            *open.lock() = None;
            let outcome = barrier.await;
            done.send_modify(|result| *result = outcome);
        });
        batch
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use seawall_consensus::message::Rejection;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn read_shares_only_a_barrier_that_has_not_started() {
        const REJECTED: Outcome = Err(RequestError::Rejected(Rejection::NoLeader));
        let host = seawall_testkit::host("test");
        let barriers = ReadBarriers::default();
        let (start, started) = oneshot::channel();
        let (finish, finished) = oneshot::channel::<Outcome>();
        let slow = async move {
            start.send(()).unwrap();
            finished.await.unwrap()
        };

        // The read that opens the batch is cancelled.
        assert_eq!(barriers.wait(&host.tasks, || slow).now_or_never(), None);
        let mut early = Box::pin(barriers.wait(&host.tasks, || async { Ok(()) }));
        assert_eq!(early.as_mut().now_or_never(), None);

        started.await.unwrap();
        let mut late = Box::pin(barriers.wait(&host.tasks, || async { Ok(()) }));
        assert_eq!(late.as_mut().now_or_never(), None);

        finish.send(REJECTED).unwrap();
        assert_eq!(early.await, REJECTED);
        assert_eq!(late.await, Ok(()));
    }
}

//! Writes to the store from async code, which must not wait for the lock that a query holds.
//!
//! One thread at a time applies all waiting writes. With a thread for each, the blocking pool would grow to the number
//! of targets, and a pool in steady use keeps its threads and the memory that they have cached.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use parking_lot::Mutex;
use seawall_net::tasks::{Tasks, panic_text};
use tokio::sync::{Semaphore, oneshot};

use super::{Tsdb, Writer};

type Operation = Box<dyn FnOnce(&mut Writer<'_>) + Send>;

pub(super) struct WriteQueue {
    /// Callers wait for their write, so each job's limit on concurrent scrapes also limits this.
    pending: Mutex<Vec<(Operation, oneshot::Sender<()>)>>,
    thread: Arc<Semaphore>,
}

impl Default for WriteQueue {
    fn default() -> WriteQueue {
        WriteQueue { pending: Mutex::default(), thread: Arc::new(Semaphore::new(1)) }
    }
}

impl Tsdb {
    /// Returns once `operation` has run. If the caller is cancelled, it runs with the next write at the latest.
    pub(crate) async fn write(
        self: &Arc<Self>,
        tasks: &Tasks,
        operation: impl FnOnce(&mut Writer<'_>) + Send + 'static,
    ) {
        let (sender, done) = oneshot::channel();
        self.queue.pending.lock().push((Box::new(operation), sender));
        let permit = tokio::select! {
            biased;
            _ = done => return,
            permit = self.queue.thread.clone().acquire_owned() => permit,
        };

        let tsdb = self.clone();
        let apply = move || {
            tsdb.apply_pending();
            // Released by the caller, when this thread is idle again, so that the next write reuses it.
            permit
        };
        drop(tasks.blocking(apply).await);
    }

    fn apply_pending(&self) {
        let mut writer = self.writer();
        let pending = std::mem::take(&mut *self.queue.pending.lock());
        for (operation, done) in pending {
            // One target's panic must not lose the scrapes of the others.
            if let Err(panic) = catch_unwind(AssertUnwindSafe(|| operation(&mut writer))) {
                tracing::error!(panic = panic_text(&*panic), "a write to the metrics history panicked");
            }
            drop(done);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::FutureExt;
    use seawall_policy::Wall;

    use super::*;
    use crate::tsdb::Labels;

    #[test]
    fn writes_behind_a_query_share_one_thread_and_survive_cancellation_and_a_panic() {
        let threads = Arc::new(AtomicUsize::new(0));
        let started = threads.clone();
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.on_thread_start(move || _ = started.fetch_add(1, Ordering::SeqCst));
        let runtime = builder.enable_all().build().unwrap();
        let tasks = Tasks::new(runtime.handle().clone());
        let tsdb = Arc::new(Tsdb::default());
        let write = |number: usize| {
            let target = Labels::new([("instance", number.to_string().as_str())]);
            let record = move |writer: &mut Writer<'_>| {
                assert_ne!(number, 7, "this write panics");
                writer.record(&target, Wall(0), None);
            };
            tsdb.write(&tasks, record).boxed()
        };

        let query = tsdb.read();
        let mut writes: Vec<_> = (0..20).map(write).collect();
        assert!(writes.iter_mut().all(|write| write.now_or_never().is_none()));
        let last = writes.pop().unwrap();
        drop(writes);
        drop(query);
        runtime.block_on(last);

        assert_eq!(tsdb.usage().series, 19);
        assert_eq!(threads.load(Ordering::SeqCst), 1);
    }

    #[tokio::test]
    async fn applied_write_returns_while_the_thread_is_still_busy() {
        let tasks = Tasks::new(tokio::runtime::Handle::current());
        let tsdb = Arc::new(Tsdb::default());
        let _busy = tsdb.queue.thread.try_acquire().unwrap();
        let mut write = tsdb.write(&tasks, |_| ()).boxed();
        assert!(write.as_mut().now_or_never().is_none());

        tsdb.apply_pending();

        assert!(write.now_or_never().is_some());
    }
}

//! Writes to the store from async code, which must not wait for the lock that a query holds.
//!
//! One thread at a time applies all waiting writes. With a thread for each, the blocking pool would grow to the number
//! of targets, and a pool in steady use keeps its threads and the memory that they have cached.

use std::sync::Arc;

use parking_lot::Mutex;
use seawall_net::tasks::Tasks;
use tokio::sync::Semaphore;

use super::{Tsdb, Writer};

type Operation = Box<dyn FnOnce(&mut Writer<'_>) + Send>;

pub(crate) struct WriteQueue {
    tsdb: Arc<Tsdb>,
    /// Callers wait for their write, so the limit on concurrent scrapes also limits this.
    pending: Mutex<Vec<Operation>>,
    thread: Arc<Semaphore>,
}

impl WriteQueue {
    pub(crate) fn new(tsdb: Arc<Tsdb>) -> WriteQueue {
        WriteQueue { tsdb, pending: Mutex::default(), thread: Arc::new(Semaphore::new(1)) }
    }

    /// Returns once `operation` has run. If the caller is cancelled, it runs with the next write at the latest.
    pub(crate) async fn write(
        self: Arc<Self>,
        tasks: &Tasks,
        operation: impl FnOnce(&mut Writer<'_>) + Send + 'static,
    ) {
        self.pending.lock().push(Box::new(operation));
        let permit = self.thread.clone().acquire_owned().await;
        if self.pending.lock().is_empty() {
            return;
        }

        let apply = move || {
            let mut writer = self.tsdb.writer();
            let operations = std::mem::take(&mut *self.pending.lock());
            for operation in operations {
                operation(&mut writer);
            }
            // Released by the caller, when this thread is idle again.
            permit
        };
        drop(tasks.blocking(apply).await);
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
    fn writes_behind_a_query_share_one_thread_and_survive_cancellation() {
        let threads = Arc::new(AtomicUsize::new(0));
        let started = threads.clone();
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.on_thread_start(move || _ = started.fetch_add(1, Ordering::SeqCst));
        let runtime = builder.enable_all().build().unwrap();
        let tasks = Tasks::new(runtime.handle().clone());
        let tsdb = Arc::new(Tsdb::default());
        let queue = Arc::new(WriteQueue::new(tsdb.clone()));
        let write = |number: usize| {
            let target = Labels::new([("instance", number.to_string().as_str())]);
            queue.clone().write(&tasks, move |writer| writer.record(&target, Wall(0), None)).boxed()
        };

        let query = tsdb.read();
        let mut writes: Vec<_> = (0..20).map(write).collect();
        assert!(writes.iter_mut().all(|write| write.now_or_never().is_none()));
        let last = writes.pop().unwrap();
        drop(writes);
        drop(query);
        runtime.block_on(last);

        assert_eq!(tsdb.usage().series, 20);
        assert_eq!(threads.load(Ordering::SeqCst), 1);
    }
}

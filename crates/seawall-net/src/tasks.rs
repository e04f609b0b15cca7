//! Spawns and supervises a system's tasks, so that no panic goes unnoticed.
//!
//! ## Task kinds
//!
//! *Critical* tasks are essential to the system: an accept loop, a heartbeat, a store watcher. When one
//! panics, its shared state can no longer be trusted, so the whole system ends and the supervisor restarts
//! it. *Connection* tasks serve one peer. When one panics, the panic is counted and only that connection
//! closes.
//!
//! ## Limits
//!
//! Memory exhaustion and stack overflow are not caught: they end the process. For that level of isolation,
//! run one system per process.

use std::any::Any;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};

use crate::fault::{End, Fault};

/// Capacity of the channel of end reports. Only the first one matters.
const ENDS_MAX: usize = 8;

/// A task with its type erased, so that tokio's task machinery is compiled once instead of once per task.
type BoxedTask = Pin<Box<dyn Future<Output = ()> + Send>>;

/// Spawns a system's tasks, signals shutdown to them, and reports how the system ended. Cheap to clone.
#[derive(Clone)]
pub struct Tasks(Arc<Shared>);

struct Shared {
    runtime: Handle,
    /// `Some(grace)` once a stop was requested.
    stop: watch::Sender<Option<Duration>>,
    end_tx: mpsc::Sender<End>,
    end_rx: Mutex<Option<mpsc::Receiver<End>>>,
    connections: AtomicUsize,
    connection_panics: AtomicU64,
}

/// A closure run by [`Tasks::blocking`] panicked with this message.
#[derive(Debug, Clone, thiserror::Error)]
#[error("a blocking operation panicked: {0}")]
pub struct Panicked(pub String);

impl Tasks {
    /// Spawns tasks on `runtime`. Create one per incarnation of a system.
    #[must_use]
    pub fn new(runtime: Handle) -> Tasks {
        let (end_tx, receiver) = mpsc::channel(ENDS_MAX);
        Tasks(Arc::new(Shared {
            runtime,
            stop: watch::Sender::new(None),
            end_tx,
            end_rx: Mutex::new(Some(receiver)),
            connections: AtomicUsize::new(0),
            connection_panics: AtomicU64::new(0),
        }))
    }

    /// Spawns a critical task: its panic ends the system.
    pub fn critical(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_critical(name, Box::pin(task));
    }

    fn spawn_critical(&self, name: &'static str, task: BoxedTask) {
        let tasks = self.clone();
        self.spawn(async move {
            if let Err(message) = CatchPanic(task).await {
                tasks.report_critical_panic(name, message);
            }
        });
    }

    /// Runs `body` on a new thread called `name`: its panic ends the system. The thread is detached, so `body`
    /// must return by itself when the system stops.
    ///
    /// # Errors
    /// The operating system could not create the thread.
    pub fn critical_thread(
        &self,
        name: &'static str,
        body: impl FnOnce() + Send + 'static,
    ) -> io::Result<()> {
        let tasks = self.clone();
        let run = move || {
            if let Err(panic) = catch_unwind(AssertUnwindSafe(body)) {
                tasks.report_critical_panic(name, panic_text(&*panic));
            }
        };
        std::thread::Builder::new().name(name.into()).spawn(run).map(drop)
    }

    fn report_critical_panic(&self, name: &'static str, message: String) {
        tracing::error!(task = name, message, "critical task panicked; stopping the system");
        self.finish(End::Panicked { task: name, message });
    }

    /// Spawns a task that serves one peer: its panic closes that connection and is counted.
    pub fn connection(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.spawn_connection(name, Box::pin(task));
    }

    fn spawn_connection(&self, name: &'static str, task: BoxedTask) {
        self.spawn(ConnectionGuard::new(&self.0).run(name, CatchPanic(task)));
    }

    /// Like [`Tasks::connection`], for a future that stays on the calling thread.
    ///
    /// # Panics
    /// The calling thread is not running a `LocalRuntime` or a `LocalSet`.
    pub fn local(&self, name: &'static str, task: impl Future<Output = ()> + 'static) {
        drop(tokio::task::spawn_local(LocalTask { task, name, guard: ConnectionGuard::new(&self.0) }));
    }

    /// Like [`Tasks::connection`], but returns a future for the caller to poll.
    pub fn contained<F: Future<Output = ()>>(
        &self,
        name: &'static str,
        task: F,
    ) -> impl Future<Output = ()> + use<F> {
        ConnectionGuard::new(&self.0).run(name, CatchPanic(Box::pin(task)))
    }

    /// Runs a blocking operation (file system, DNS lookup) on the blocking thread pool.
    ///
    /// # Errors
    /// The operation panicked.
    #[expect(clippy::disallowed_methods, reason = "all tasks are spawned here")]
    pub async fn blocking<T: Send + 'static>(
        &self,
        operation: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, Panicked> {
        match self.0.runtime.spawn_blocking(operation).await {
            Ok(value) => Ok(value),
            Err(e) if e.is_panic() => Err(Panicked(panic_text(&*e.into_panic()))),
            Err(_) => Err(Panicked("the runtime is shutting down".into())),
        }
    }

    /// Sleeps for `time` or until a stop is requested. Returns true if the full time elapsed.
    pub async fn sleep(&self, time: Duration) -> bool {
        tokio::select! {
            () = tokio::time::sleep(time) => true,
            _ = self.stopping() => false,
        }
    }

    /// Like [`Tasks::sleep`], until the next [tick](crate::tick) of `period`.
    pub async fn tick(&self, period: Duration) -> bool {
        self.sleep(crate::tick::until_next(period)).await
    }

    /// Waits until a stop is requested and returns the grace period.
    pub async fn stopping(&self) -> Duration {
        let mut stop = self.0.stop.subscribe();
        match stop.wait_for(Option::is_some).await {
            Ok(grace) => grace.unwrap_or_default(),
            Err(_) => Duration::ZERO,
        }
    }

    /// Whether a stop was requested.
    #[must_use]
    pub fn is_stopping(&self) -> bool {
        self.0.stop.borrow().is_some()
    }

    /// Signals all tasks to stop within `grace`. Later calls have no effect.
    pub fn stop(&self, grace: Duration) {
        self.0.stop.send_if_modified(|stop| {
            let first = stop.is_none();
            stop.get_or_insert(grace);
            first
        });
    }

    /// Reports how the system ended. Only the first report counts.
    pub fn finish(&self, end: End) {
        drop(self.0.end_tx.try_send(end));
    }

    /// Number of open connections.
    #[must_use]
    pub fn connections(&self) -> usize {
        self.0.connections.load(Ordering::Relaxed)
    }

    /// Connection tasks that panicked in this incarnation.
    #[must_use]
    pub fn connection_panics(&self) -> u64 {
        self.0.connection_panics.load(Ordering::Relaxed)
    }

    /// Waits for the first end report. Called once, by the supervisor.
    pub async fn ended(&self) -> End {
        let receiver = self.0.end_rx.lock().unwrap_or_else(PoisonError::into_inner).take();
        match receiver {
            Some(mut receiver) => match receiver.recv().await {
                Some(end) => end,
                None => End::Failed(Fault::new("the end report channel was closed")),
            },
            None => End::Failed(Fault::new("`ended` was called more than once")),
        }
    }

    #[expect(clippy::disallowed_methods, reason = "all tasks are spawned here")]
    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        drop(self.0.runtime.spawn(task));
    }
}

/// Counts a connection for as long as its task exists, even if the runtime drops the task unfinished.
struct ConnectionGuard(Arc<Shared>);

impl ConnectionGuard {
    fn new(shared: &Arc<Shared>) -> ConnectionGuard {
        shared.connections.fetch_add(1, Ordering::Relaxed);
        ConnectionGuard(shared.clone())
    }

    async fn run<F: Future<Output = ()> + ?Sized>(self, name: &'static str, task: CatchPanic<F>) {
        if let Err(message) = task.await {
            self.report_panic(name, &message);
        }
    }

    fn report_panic(&self, name: &'static str, message: &str) {
        self.0.connection_panics.fetch_add(1, Ordering::Relaxed);
        tracing::error!(task = name, message, "connection task panicked; closing the connection");
    }
}

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

pin_project_lite::pin_project! {
    /// One exists per idle connection, so size matters: an `async` wrapper would store `task` twice, and a box
    /// would cost a second allocation.
    struct LocalTask<F> {
        #[pin]
        task: F,
        name: &'static str,
        guard: ConnectionGuard,
    }
}

impl<F: Future<Output = ()>> Future for LocalTask<F> {
    type Output = ();
    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        let this = self.project();
        catch_unwind(AssertUnwindSafe(|| this.task.poll(cx))).unwrap_or_else(|panic| {
            this.guard.report_panic(this.name, &panic_text(&*panic));
            Poll::Ready(())
        })
    }
}

struct CatchPanic<F: ?Sized>(Pin<Box<F>>);

impl<F: Future<Output = ()> + ?Sized> Future for CatchPanic<F> {
    type Output = Result<(), String>;
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match catch_unwind(AssertUnwindSafe(|| self.0.as_mut().poll(cx))) {
            Ok(poll) => poll.map(Ok),
            Err(panic) => Poll::Ready(Err(panic_text(&*panic))),
        }
    }
}

/// The message of a panic payload, or a placeholder if it has none.
#[must_use]
pub fn panic_text(panic: &(dyn Any + Send)) -> String {
    panic
        .downcast_ref::<&str>()
        .map(|s| (*s).to_owned())
        .or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "panic without a message".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tasks() -> Tasks {
        Tasks::new(Handle::current())
    }

    #[tokio::test]
    async fn critical_panic_ends_system_and_names_task() {
        let t = tasks();
        t.critical("heart", async { panic!("stopped") });
        let End::Panicked { task, message } = t.ended().await else { panic!("expected End::Panicked") };
        assert_eq!((task, message.as_str()), ("heart", "stopped"));
    }

    #[tokio::test]
    async fn connection_panic_is_counted_and_contained() {
        let t = tasks();
        t.connection("peer", async { panic!("bad peer") });
        while t.connections() > 0 {
            tokio::task::yield_now().await;
        }
        assert_eq!(t.connection_panics(), 1);
        assert!(tokio::time::timeout(Duration::from_millis(20), t.ended()).await.is_err());
    }

    #[tokio::test]
    async fn critical_thread_panic_ends_system_and_names_thread() {
        let t = tasks();
        t.critical_thread("worker", || panic!("in {}", std::thread::current().name().unwrap())).unwrap();
        let End::Panicked { task, message } = t.ended().await else { panic!("expected End::Panicked") };
        assert_eq!((task, message.as_str()), ("worker", "in worker"));
    }

    #[test]
    fn local_tasks_are_counted_and_their_panics_contained() {
        let runtime = tokio::runtime::LocalRuntime::new().unwrap();
        let t = Tasks::new(runtime.handle().clone());
        runtime.block_on(async {
            let not_send = std::rc::Rc::new("bad peer");
            t.local("peer", async move { panic!("{not_send}") });
            t.local("idle", std::future::pending());
            assert_eq!(t.connections(), 2);
            while t.connections() > 1 {
                tokio::task::yield_now().await;
            }
        });
        drop(runtime);
        assert_eq!((t.connections(), t.connection_panics()), (0, 1));
    }

    #[test]
    fn local_task_adds_three_words_to_its_future() {
        assert_eq!(size_of::<LocalTask<[u8; 1024]>>(), 1024 + 3 * size_of::<usize>());
    }

    #[tokio::test]
    async fn stop_interrupts_sleep() {
        let t = tasks();
        t.stop(Duration::from_secs(3));
        assert!(!t.sleep(Duration::from_secs(3600)).await);
        assert_eq!(t.stopping().await, Duration::from_secs(3));
    }

    #[tokio::test]
    async fn first_end_report_wins() {
        let t = tasks();
        t.finish(End::Failed(Fault::new("first")));
        t.finish(End::Failed(Fault::new("second")));
        let End::Failed(fault) = t.ended().await else { panic!("expected End::Failed") };
        assert_eq!(fault.to_string(), "first");
    }

    #[tokio::test]
    async fn blocking_panic_is_returned_as_error() {
        let e = tasks().blocking(|| panic!("disk")).await;
        assert!(matches!(e, Err(Panicked(m)) if m == "disk"));
    }
}

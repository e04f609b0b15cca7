//! Waits for an event without a task.
//!
//! Most connections are idle. A task would cost each of them 1 KiB, for the runtime's header and a future as large as
//! its largest state. A parked connection costs one allocation of its own few fields, and a new task when it wakes,
//! which is cheaper than the system call that follows.

use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use parking_lot::Mutex;

/// State that can continue on a new task.
pub(super) trait Unpark: Send + 'static {
    /// Runs on the waking thread, which may hold locks, so it must only spawn.
    fn unpark(self);
}

/// Owned by the wakers. Those that remain after the first has fired hold nothing.
struct Parked<T>(Mutex<Option<T>>);

impl<T> Parked<T> {
    fn take(&self) -> Option<T> {
        self.0.lock().take()
    }
}

impl<T: Unpark> Wake for Parked<T> {
    fn wake(self: Arc<Self>) {
        if let Some(state) = self.take() {
            state.unpark();
        }
    }
}

/// Returns `state` if `poll` is ready. Otherwise [`Unpark::unpark`] gets it once the waker fires, which may be before
/// `poll` has returned.
pub(super) fn park<T: Unpark>(state: T, poll: impl FnOnce(&mut Context<'_>) -> Poll<()>) -> Option<T> {
    let parked = Arc::new(Parked(Mutex::new(Some(state))));
    let waker = Waker::from(parked.clone());
    if poll(&mut Context::from_waker(&waker)).is_ready() { parked.take() } else { None }
}

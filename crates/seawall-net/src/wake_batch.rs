//! Holds back the wake-ups that a thread sends to other threads until it has finished a short batch of work.
//!
//! A thread that is woken for each item takes that item and sleeps again, and on a busy core it also preempts the
//! sender. Woken after the batch, it finds all items at once. A batch never waits to fill up.

use std::cell::{Cell, RefCell};
use std::task::Waker;

/// The most wake-ups that a thread holds. One more sends them all.
const HELD_MAX: usize = 256;

thread_local! {
    static IS_OPEN: Cell<bool> = const { Cell::new(false) };
    static HELD: RefCell<Vec<Waker>> = const { RefCell::new(Vec::new()) };
}

/// Ends a batch, also after a panic.
struct Guard {
    was_open: bool,
}

impl Drop for Guard {
    fn drop(&mut self) {
        IS_OPEN.set(self.was_open);
        flush();
    }
}

/// Runs `work`, then sends the wake-ups that it passed to [`wake`]. It must [`flush`] before it waits for another thread.
pub fn run<T>(work: impl FnOnce() -> T) -> T {
    let _guard = Guard { was_open: IS_OPEN.replace(true) };
    work()
}

/// Wakes at the end of this thread's batch, or at once if it is in none.
pub fn wake(waker: Waker) {
    if !IS_OPEN.get() {
        return waker.wake();
    }
    if HELD.with_borrow(Vec::len) == HELD_MAX {
        flush();
    }
    HELD.with_borrow_mut(|held| held.push(waker));
}

/// Sends the wake-ups that this thread holds.
pub fn flush() {
    while let Some(waker) = HELD.with_borrow_mut(Vec::pop) {
        waker.wake();
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use std::task::Wake;

    use super::*;

    #[derive(Default)]
    struct Count(AtomicUsize);

    impl Wake for Count {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn wake_ups_are_held_until_a_batch_is_full_ends_or_panics() {
        let count = Arc::new(Count::default());
        let send = || wake(count.clone().into());
        let take_count = || count.0.swap(0, Ordering::Relaxed);

        run(|| {
            (0..HELD_MAX).for_each(|_| send());
            assert_eq!(take_count(), 0);
            send();
            assert_eq!(take_count(), HELD_MAX);
        });
        assert_eq!(take_count(), 1);

        let fail = || {
            send();
            panic!("in a batch");
        };
        assert!(std::panic::catch_unwind(|| run::<()>(fail)).is_err());
        assert_eq!(take_count(), 1);

        send();
        assert_eq!(take_count(), 1, "outside a batch");
    }
}

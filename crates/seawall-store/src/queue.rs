//! A bounded queue between async callers and the store's threads.
//!
//! A standard channel does not fit: the writer takes a whole group at once, and a queue of large batches must
//! be bounded by bytes as well as by length.
//!
//! Consumers are woken one at a time, the last to sleep first: its caches, including SQLite's, are the warmest.

use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::task::Wake;
use std::time::Duration;

use seawall_net::wake_batch;

pub(crate) struct Queue<T> {
    state: Mutex<State<T>>,
    ended: Condvar,
    len_max: usize,
    bytes_max: usize,
}

struct State<T> {
    items: VecDeque<(usize, T)>,
    bytes: usize,
    /// The item count or byte count at which a waiting consumer is woken.
    wake_threshold: (usize, usize),
    sleepers: Vec<Arc<Sleeper>>,
    /// The consumer that has been chosen to wake, until it runs.
    waking: Option<Arc<Sleeper>>,
    /// The number of items ever pushed.
    pushed: u64,
    closed: bool,
}

#[derive(Default)]
struct Sleeper(Condvar);

impl Wake for Sleeper {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

/// Separates the items pushed so far from later ones.
#[derive(Clone, Copy)]
pub(crate) struct Mark(u64);

/// The result of [`Queue::take`].
pub(crate) enum TakeResult<T> {
    /// At least one item, in order of arrival.
    Items(Vec<T>),
    /// The timeout expired.
    TimedOut,
    /// Closed and empty: the thread may end.
    Closed,
}

impl<T> Queue<T> {
    pub(crate) fn new(len_max: usize, bytes_max: usize) -> Queue<T> {
        let state = State {
            items: VecDeque::new(),
            bytes: 0,
            wake_threshold: (0, 0),
            sleepers: Vec::new(),
            waking: None,
            pushed: 0,
            closed: false,
        };
        Queue { state: Mutex::new(state), ended: Condvar::new(), len_max, bytes_max }
    }

    /// # Errors
    /// Returns the item if the queue is full or closed.
    pub(crate) fn push(&self, item: T, bytes: usize) -> Result<(), T> {
        let mut state = self.lock();
        if state.closed || state.items.len() >= self.len_max || state.bytes + bytes > self.bytes_max {
            return Err(item);
        }
        state.bytes += bytes;
        state.items.push_back((bytes, item));
        state.pushed += 1;
        Queue::wake_one(state);
        Ok(())
    }

    /// Wakes another consumer if items are waiting.
    pub(crate) fn ask_for_help(&self) {
        Queue::wake_one(self.lock());
    }

    fn wake_one(mut state: MutexGuard<'_, State<T>>) {
        if state.waking.is_none()
            && !state.items.is_empty()
            && state.is_enough()
            && let Some(sleeper) = state.sleepers.pop()
        {
            state.waking = Some(sleeper.clone());
            drop(state);
            wake_batch::wake(sleeper.into());
        }
    }

    /// Waits up to `timeout` until the queue holds `items` items or `bytes` bytes. Only for a queue with a
    /// single consumer.
    pub(crate) fn gather(&self, items: usize, bytes: usize, timeout: Duration) {
        let mut state = self.lock();
        state.wake_threshold = (items, bytes);
        let mut state = self.wait_until(state, timeout, State::is_enough);
        state.wake_threshold = (0, 0);
    }

    pub(crate) fn len(&self) -> usize {
        self.lock().items.len()
    }

    /// Waits up to `timeout` for an item, then takes up to `len` items and `bytes` bytes. The first item is
    /// always taken, whatever its size.
    pub(crate) fn take(&self, len: usize, bytes: usize, timeout: Duration) -> TakeResult<T> {
        let taken = self.take_alone(len, bytes, timeout);
        self.ask_for_help();
        taken
    }

    /// Like [`Queue::take`], but wakes no thread for the remaining items. The caller returns for them soon, or
    /// [asks for help](Queue::ask_for_help).
    pub(crate) fn take_alone(&self, len: usize, bytes: usize, timeout: Duration) -> TakeResult<T> {
        let mut state = self.wait_until(self.lock(), timeout, |s| !s.items.is_empty());
        let mut taken = Vec::new();
        let mut bytes_left = bytes;
        while let Some((size, _)) = state.items.front() {
            if taken.len() == len || (!taken.is_empty() && *size > bytes_left) {
                break;
            }
            bytes_left = bytes_left.saturating_sub(*size);
            let (size, item) = state.items.pop_front().expect("front() returned an item");
            state.bytes -= size;
            taken.push(item);
        }
        match (taken.is_empty(), state.closed) {
            (false, _) => TakeResult::Items(taken),
            (true, false) => TakeResult::TimedOut,
            (true, true) => TakeResult::Closed,
        }
    }

    /// Marks the end of the queue, unless it is empty.
    pub(crate) fn mark(&self) -> Option<Mark> {
        let state = self.lock();
        (!state.items.is_empty()).then_some(Mark(state.pushed))
    }

    /// Takes the next item if it was pushed before `mark`.
    pub(crate) fn take_before(&self, mark: Mark) -> Option<T> {
        let mut state = self.lock();
        if state.pushed - state.items.len() as u64 >= mark.0 {
            return None;
        }
        let (size, item) = state.items.pop_front()?;
        state.bytes -= size;
        Some(item)
    }

    /// Takes all items without waiting.
    pub(crate) fn take_all(&self) -> Vec<T> {
        let mut state = self.lock();
        state.bytes = 0;
        state.items.drain(..).map(|(_, item)| item).collect()
    }

    /// Rejects further pushes. Queued items can still be taken.
    pub(crate) fn close(&self) {
        let mut state = self.lock();
        state.closed = true;
        state.sleepers.iter().chain(&state.waking).for_each(|sleeper| sleeper.0.notify_one());
        self.ended.notify_all();
    }

    /// Waits up to `timeout` for the queue to close, without taking items. Returns whether it is closed.
    pub(crate) fn closes_within(&self, timeout: Duration) -> bool {
        let waited = self.ended.wait_timeout_while(self.lock(), timeout, |s| !s.closed);
        waited.unwrap_or_else(PoisonError::into_inner).0.closed
    }

    fn wait_until<'a>(
        &self,
        state: MutexGuard<'a, State<T>>,
        timeout: Duration,
        is_ready: impl Fn(&State<T>) -> bool,
    ) -> MutexGuard<'a, State<T>> {
        if is_ready(&state) {
            return state;
        }

        let sleeper = Arc::new(Sleeper::default());
        let must_sleep = |state: &mut State<T>| {
            // Another consumer may have taken the item that this one was woken for.
            state.remove_sleeper(&sleeper);
            state.sleepers.push(sleeper.clone());
            !is_ready(state) && !state.closed
        };
        let (mut state, _) =
            sleeper.0.wait_timeout_while(state, timeout, must_sleep).unwrap_or_else(PoisonError::into_inner);
        state.remove_sleeper(&sleeper);
        state
    }

    /// Ignores poisoning: no code panics under this lock, and a partial push would at worst lose one item.
    fn lock(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T> State<T> {
    fn remove_sleeper(&mut self, sleeper: &Arc<Sleeper>) {
        self.sleepers.retain(|other| !Arc::ptr_eq(other, sleeper));
        self.waking.take_if(|other| Arc::ptr_eq(other, sleeper));
    }

    fn is_enough(&self) -> bool {
        self.items.len() >= self.wake_threshold.0 || self.bytes >= self.wake_threshold.1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::ZERO;

    fn items<T>(taken: TakeResult<T>) -> Vec<T> {
        match taken {
            TakeResult::Items(items) => items,
            TakeResult::TimedOut | TakeResult::Closed => Vec::new(),
        }
    }

    #[test]
    fn full_queue_rejects_by_length_and_bytes() {
        let q = Queue::new(2, 10);
        assert!(q.push('a', 4).is_ok());
        assert!(q.push('b', 7).is_err());
        assert!(q.push('b', 6).is_ok());
        assert!(q.push('c', 0).is_err());
        assert_eq!(items(q.take(9, 99, NOW)), ['a', 'b']);
        assert!(q.push('c', 10).is_ok());
    }

    #[test]
    fn take_respects_byte_limit_but_returns_one_item() {
        let q = Queue::new(9, 99);
        for (item, bytes) in [('a', 20), ('b', 3), ('c', 3), ('d', 3)] {
            assert!(q.push(item, bytes).is_ok());
        }
        assert_eq!(items(q.take(9, 6, NOW)), ['a']);
        assert_eq!(items(q.take(9, 6, NOW)), ['b', 'c']);
        assert_eq!(items(q.take(9, 6, NOW)), ['d']);
    }

    #[test]
    fn take_before_leaves_later_items_whoever_took_the_earlier_ones() {
        let q = Queue::new(9, 99);
        assert!(q.mark().is_none());
        ['a', 'b'].into_iter().for_each(|item| q.push(item, 1).unwrap());
        let mark = q.mark().unwrap();
        q.push('c', 1).unwrap();

        assert_eq!(items(q.take(1, 99, NOW)), ['a']);
        assert_eq!([q.take_before(mark), q.take_before(mark)], [Some('b'), None]);
        assert_eq!(q.take_all(), ['c']);
    }

    #[test]
    fn items_pushed_together_reach_all_sleeping_consumers() {
        let q = Queue::new(9, 99);
        std::thread::scope(|scope| {
            for _ in 0..3 {
                scope.spawn(|| assert_eq!(items(q.take(1, 99, Duration::from_secs(3600))), ['a']));
            }
            while q.lock().sleepers.len() < 3 {
                std::thread::yield_now();
            }

            wake_batch::run(|| (0..3).for_each(|_| q.push('a', 1).unwrap()));
        });
    }

    #[test]
    fn take_all_frees_capacity() {
        let q = Queue::new(3, 9);
        ['a', 'b', 'c'].into_iter().for_each(|item| q.push(item, 3).unwrap());
        assert_eq!(q.take_all(), ['a', 'b', 'c']);
        assert!(q.push('d', 9).is_ok());
        assert_eq!(items(q.take(9, 99, NOW)), ['d']);
    }

    #[test]
    fn gather_returns_on_threshold_or_timeout() {
        let q = Queue::new(9, 99);
        let (long, short) = (Duration::from_secs(60), Duration::from_millis(1));
        std::thread::scope(|scope| {
            let gathering = scope.spawn(|| q.gather(3, 99, long));
            ['a', 'b', 'c'].into_iter().for_each(|item| q.push(item, 1).unwrap());
            gathering.join().unwrap();
        });
        q.gather(4, 3, long);
        q.gather(4, 4, short);
        assert_eq!((q.len(), items(q.take(9, 99, NOW)).len()), (3, 3));
        assert!(q.push('d', 1).is_ok());
        assert_eq!(items(q.take(9, 99, long)), ['d'], "a single item wakes the consumer again");
    }

    #[test]
    fn closed_queue_drains_then_reports_closed() {
        let q = Queue::new(9, 99);
        assert!(q.push('a', 1).is_ok());
        q.close();
        assert!(q.push('b', 1).is_err());
        assert_eq!(items(q.take(9, 9, NOW)), ['a']);
        assert!(matches!(q.take(9, 9, NOW), TakeResult::Closed));
    }
}

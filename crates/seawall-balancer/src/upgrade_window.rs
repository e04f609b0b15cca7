//! Paces a burst of connections to chat's gateways by their response time.
//!
//! Only a window of upgrades is in progress, and the others wait in order of arrival. The rate is thus the window divided
//! by the response time, and falls as soon as the gateways or this balancer get busy. The window grows while it is full
//! and responses are prompt, and otherwise shrinks, so that the next burst starts gently too.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// With [`HOLD_MAX`], at least 128 upgrades start each second.
const SIZE_MIN: usize = 32;
const SIZE_MAX: usize = 1024;
/// Three round trips within a region, and a short queue.
const PROMPT: Duration = Duration::from_millis(50);
/// An upgrade leaves the window after this long, so that a silent gateway cannot hold up the others' clients.
pub(crate) const HOLD_MAX: Duration = Duration::from_millis(250);

pub(crate) struct UpgradeWindow {
    free: Arc<Semaphore>,
    size: Mutex<usize>,
}

/// Permission for one upgrade. Dropping it leaves the window's size unchanged.
pub(crate) struct Permit {
    window: Arc<UpgradeWindow>,
    slot: OwnedSemaphorePermit,
}

/// An upgrade's position in the queue. Each has a connection, which bounds their number.
pub(crate) type Waiter = Pin<Box<dyn Future<Output = Option<Permit>>>>;

impl Default for UpgradeWindow {
    fn default() -> UpgradeWindow {
        UpgradeWindow { free: Arc::new(Semaphore::new(SIZE_MIN)), size: Mutex::new(SIZE_MIN) }
    }
}

impl UpgradeWindow {
    pub(crate) fn try_acquire(self: &Arc<Self>) -> Option<Permit> {
        let slot = self.free.clone().try_acquire_owned().ok()?;
        Some(Permit { window: self.clone(), slot })
    }

    /// Joins the queue after `delay`.
    pub(crate) fn acquire(self: &Arc<Self>, delay: Duration) -> Waiter {
        let window = self.clone();
        Box::pin(async move {
            if !delay.is_zero() {
                tokio::time::sleep(delay).await;
            }
            let slot = window.free.clone().acquire_owned().await.ok()?;
            Some(Permit { window, slot })
        })
    }
}

impl Permit {
    /// `accepted_after` is `None` unless the gateway has accepted the upgrade: a quick refusal is no sign of capacity.
    pub(crate) fn finish(self, accepted_after: Option<Duration>) {
        let Permit { window, slot } = self;
        let is_prompt = accepted_after.is_some_and(|latency| latency <= PROMPT);

        let mut size = window.size.lock();
        if is_prompt && window.free.available_permits() == 0 {
            if *size < SIZE_MAX {
                *size += 1;
                window.free.add_permits(1);
            }
        } else if *size > SIZE_MIN {
            *size -= 1;
            slot.forget();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::iter::from_fn;

    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn window_follows_the_capacity_of_the_gateways() {
        let window = Arc::new(UpgradeWindow::default());
        let mut running = Vec::new();
        // The upgrades per second that the gateways can accept. With 0 they refuse all.
        for (capacity, expected) in [(4_000, 200), (100, SIZE_MIN), (100_000, SIZE_MAX), (0, SIZE_MIN)] {
            for _ in 0..2 * SIZE_MAX {
                running.extend(from_fn(|| window.try_acquire()));
                let latency = Duration::from_secs(running.len() as u64).checked_div(capacity);
                running.pop().unwrap().finish(latency);
            }
            assert!(running.len().abs_diff(expected) <= 1, "{} at {capacity}", running.len());
        }
    }

    #[test]
    fn trickle_does_not_grow_the_window() {
        let window = Arc::new(UpgradeWindow::default());
        for _ in 0..100 {
            window.try_acquire().unwrap().finish(Some(Duration::ZERO));
        }
        assert_eq!(window.free.available_permits(), SIZE_MIN);
    }

    #[test]
    fn waiters_go_first_and_one_that_leaves_passes_its_turn_on() {
        let window = Arc::new(UpgradeWindow::default());
        let mut running = Vec::from_iter(from_fn(|| window.try_acquire()));
        let mut waiters = [(); 2].map(|()| window.acquire(Duration::ZERO));
        assert!(waiters.iter_mut().all(|waiter| waiter.now_or_never().is_none()));

        running.pop();
        assert!(window.try_acquire().is_none());
        let [first, second] = waiters;
        drop(first);
        assert!(second.now_or_never().flatten().is_some());
    }
}

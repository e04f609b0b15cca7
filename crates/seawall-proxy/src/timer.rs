//! One timer per task, for all of its timeouts.
//!
//! Timeouts that measure silence move later with every request. Instead of rescheduling each time, the timer
//! stays armed for the earliest time it was given, and the task compares its current timeouts with the clock
//! when it wakes.

use std::pin::{Pin, pin};
use std::task::Context;

use seawall_policy::Mono;
use tokio::task::coop::unconstrained;
use tokio::time::{Sleep, sleep};

/// A time that never comes.
pub(crate) const NEVER: Mono = Mono(u64::MAX);

/// Must be used by one task only, because it registers the waker once per arming.
#[derive(Default)]
pub(crate) struct Timer(Option<(Mono, Pin<Box<Sleep>>)>);

impl Timer {
    /// Returns whether `at` has passed. If not, the task is woken no later than `at`.
    pub(crate) fn expired(&mut self, cx: &mut Context<'_>, at: Mono, now: Mono) -> bool {
        if now >= at {
            return true;
        }
        if self.0.as_ref().is_none_or(|(armed, sleep)| at < *armed || sleep.is_elapsed()) {
            let (_, sleep) = self.0.insert((at, Box::pin(sleep(at.since(now)))));
            // A task that has used up its scheduling budget would not register its waker otherwise.
            if pin!(unconstrained(sleep)).poll(cx).is_ready() {
                cx.waker().wake_by_ref();
            }
        }
        false
    }
}

//! What the operator's incarnations in one process share.
//!
//! A reload stops the operator and starts it again with the new settings, so no part has to apply a change in place.
//! A part keeps here what it must not lose, and postpones the reload while it does something that cannot resume.

use std::any::Any;
use std::sync::Arc;

use parking_lot::Mutex;

/// Why the operator is stopping.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum StopCause {
    /// The next incarnation starts at once.
    Reload,
    /// The process ends, and may well be started again.
    #[default]
    Terminate,
    /// The user has ended the process, and wants nothing left running.
    Interrupt,
}

/// Cheap to clone.
#[derive(Clone, Default)]
pub struct Lifecycle(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    is_reloading: bool,
    is_interrupted: bool,
    holds: Vec<&'static str>,
    kept: Vec<Arc<dyn Any + Send + Sync>>,
}

/// Postpones reloads until it is dropped.
#[must_use]
pub struct ReloadHold {
    lifecycle: Lifecycle,
    reason: &'static str,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{0} is running")]
pub struct ReloadPostponed(&'static str);

impl Lifecycle {
    /// Meaningful once the system is stopping. A signal during a reload stops the next incarnation.
    pub fn stop_cause(&self) -> StopCause {
        let state = self.0.lock();
        if state.is_reloading {
            StopCause::Reload
        } else if state.is_interrupted {
            StopCause::Interrupt
        } else {
            StopCause::Terminate
        }
    }

    /// The one value of this type, which outlives reloads. It must hold nothing that belongs to a runtime.
    pub fn kept<T: Default + Send + Sync + 'static>(&self) -> Arc<T> {
        self.kept_or(T::default)
    }

    /// Like [`Lifecycle::kept`]; `make` creates the value if there is none yet.
    pub fn kept_or<T: Send + Sync + 'static>(&self, make: impl FnOnce() -> T) -> Arc<T> {
        if let Some(value) = self.find() {
            return value;
        }

        let made = Arc::new(make());
        self.0.lock().kept.push(made.clone());
        // Of two concurrent callers, both get the first value.
        self.find().unwrap_or(made)
    }

    fn find<T: Send + Sync + 'static>(&self) -> Option<Arc<T>> {
        self.0.lock().kept.iter().find_map(|value| value.clone().downcast().ok())
    }

    /// `reason` names the work, as in "a split".
    pub fn hold_reload(&self, reason: &'static str) -> ReloadHold {
        self.0.lock().holds.push(reason);
        ReloadHold { lifecycle: self.clone(), reason }
    }

    /// Declares the next stop a reload.
    ///
    /// # Errors
    /// A part holds a [`ReloadHold`].
    pub fn begin_reload(&self) -> Result<(), ReloadPostponed> {
        let mut state = self.0.lock();
        if let Some(reason) = state.holds.first().copied() {
            return Err(ReloadPostponed(reason));
        }
        state.is_reloading = true;
        Ok(())
    }

    /// Declares the end of the process an interruption.
    pub fn interrupt(&self) {
        self.0.lock().is_interrupted = true;
    }

    /// Drops the kept values after a failure, which one of them may have caused.
    pub fn discard_kept(&self) {
        let kept = std::mem::take(&mut self.0.lock().kept);
        drop(kept);
    }

    pub(crate) fn end_reload(&self) {
        self.0.lock().is_reloading = false;
    }
}

impl Drop for ReloadHold {
    fn drop(&mut self) {
        let mut state = self.lifecycle.0.lock();
        if let Some(index) = state.holds.iter().position(|reason| *reason == self.reason) {
            state.holds.remove(index);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reload_waits_for_every_hold_and_defers_an_interruption() {
        let lifecycle = Lifecycle::default();
        for hold in [lifecycle.hold_reload("a split"), lifecycle.hold_reload("a split")] {
            assert_eq!(lifecycle.begin_reload(), Err(ReloadPostponed("a split")));
            assert_eq!(lifecycle.stop_cause(), StopCause::Terminate);
            drop(hold);
        }

        lifecycle.begin_reload().unwrap();
        lifecycle.interrupt();
        assert_eq!(lifecycle.stop_cause(), StopCause::Reload);

        lifecycle.end_reload();
        assert_eq!(lifecycle.stop_cause(), StopCause::Interrupt);
    }

    #[test]
    fn values_are_kept_by_type_until_a_failure() {
        let lifecycle = Lifecycle::default();
        assert_eq!(*lifecycle.kept_or(|| 7_u8), 7);
        assert_eq!(*lifecycle.kept::<u16>(), 0);
        assert_eq!(*lifecycle.kept::<u8>(), 7);

        lifecycle.discard_kept();
        assert_eq!(*lifecycle.kept::<u8>(), 0);
    }
}

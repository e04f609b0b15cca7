//! Checks circuit breaker timings against call timeouts.

use super::ResolvedCall;
use crate::file::problem::Finding;
use crate::file::set::Set;
use crate::{breaker, duration};

/// Finds a window too short for one sequential caller to see two timeouts.
///
/// Only a warning: the breaker still trips with concurrent callers.
pub(super) fn window_shorter_than_two_attempts(resolved: &ResolvedCall) -> Option<Finding> {
    let ResolvedCall { key, call, breaker, .. } = resolved;
    let window = breaker.as_ref()?.window;
    let timeout = call.attempt_timeout();
    let min_window = timeout.saturating_mul(2);
    (window < min_window).then(|| {
        let [window, timeout, min_window] = [window, timeout, min_window].map(duration::format);
        let message = format!(
            "use a breaker with a window of {min_window} or more, or a shorter timeout: an attempt may \
                 take {timeout}, so in a window of {window} the first failure expires before the second \
                 occurs"
        );
        Finding::warning(format!("{key}.breaker"), message)
    })
}

/// Finds a probe that may be abandoned before it completes, so that its success cannot close the breaker.
pub(super) fn probe_longer_than_open_time(resolved: &ResolvedCall) -> Option<Finding> {
    let ResolvedCall { key, call, breaker, .. } = resolved;
    let open = breaker.as_ref()?.open.for_;
    let timeout = call.attempt_timeout();
    (open < timeout).then(|| {
        let [open, timeout] = [open, timeout].map(duration::format);
        let message = format!(
            "use a breaker with open.for of {timeout} or more, or a shorter timeout: a probe is \
                 abandoned after {open}, so one that takes longer, up to {timeout}, never closes the \
                 breaker"
        );
        Finding::error(format!("{key}.breaker"), message)
    })
}

/// Finds breakers that stay open for less time than they may need to trip. A `fast_probe` policy does so on
/// purpose.
pub(super) fn open_time_shorter_than_window(set: &Set) -> Vec<Finding> {
    let too_short = set.defined::<breaker::Policy>().filter(|(_, policy)| {
        policy.open.for_ < policy.window && policy.open != breaker::Policy::clone(policy).fast_probe().open
    });
    too_short
        .map(|(name, policy)| {
            let [open, window] = [policy.open.for_, policy.window].map(duration::format);
            let share = policy.window.as_secs_f64() / (policy.window + policy.open.for_).as_secs_f64();
            let message = format!(
                "use at least the window ({window}): the breaker may take {window} to trip and then \
                     stays open for {open}, so a failed callee is still called {:.0} % of the time",
                share * 100.0
            );
            Finding::warning(format!("policy.breaker.{name}.open.for"), message)
        })
        .collect()
}

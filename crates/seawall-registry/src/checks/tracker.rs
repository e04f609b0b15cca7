//! What a checker remembers about one check, and the decisions that follow from it. No I/O and no clock.

use std::time::Duration;

use seawall_policy::Mono;

use crate::leases::OUTPUT_INTERVAL;
use crate::machine::Status;
use crate::machine::probe::Thresholds;

/// How long a confirmed failure is not confirmed again. The target may recover where only this server cannot reach it.
const CONFIRMATION_TTL: Duration = Duration::from_secs(30);
/// Consecutive runs without a second result after which the first one counts alone.
const UNCONFIRMED_RUNS_MAX: u32 = 2;

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Tracker {
    successes: u32,
    failures: u32,
    confirmed_until: Mono,
    unconfirmed_runs: u32,
    next_output_at: Mono,
}

impl Tracker {
    /// As in Consul, the first result of a new check counts at once. A check that has run before, perhaps on another
    /// server, needs a full series of results to leave its `status`.
    pub(super) fn new(status: Status, has_run: bool) -> Tracker {
        let full_if = |is_current: bool| if is_current || !has_run { u32::MAX } else { 0 };
        let is_critical = status == Status::Critical;
        Tracker { successes: full_if(!is_critical), failures: full_if(is_critical), ..Tracker::default() }
    }

    /// Whether to ask a second checker. `found` is `None` if this one could not tell.
    pub(super) fn needs_confirmation(&self, found: Option<Status>, stored: Status, now: Mono) -> bool {
        match found {
            Some(Status::Passing) => false,
            Some(found) => found > stored || now >= self.confirmed_until,
            None => true,
        }
    }

    pub(super) fn on_second_result(&mut self, is_same: bool, now: Mono) {
        self.unconfirmed_runs = 0;
        self.confirmed_until = if is_same { now + CONFIRMATION_TTL } else { now };
    }

    /// No other server gave a result. Returns whether this one's counts anyway, since a dead target must turn critical.
    pub(super) fn on_no_second_result(&mut self) -> bool {
        self.unconfirmed_runs = self.unconfirmed_runs.saturating_add(1);
        self.unconfirmed_runs >= UNCONFIRMED_RUNS_MAX
    }

    /// Counts a result, and returns the check's status once a threshold is reached. A warning counts as a success.
    pub(super) fn count(&mut self, found: Status, thresholds: Thresholds) -> Option<Status> {
        if found != Status::Critical {
            (self.successes, self.failures, self.unconfirmed_runs) = (self.successes.saturating_add(1), 0, 0);
            return (self.successes >= thresholds.passing).then_some(found);
        }
        (self.successes, self.failures) = (0, self.failures.saturating_add(1));
        if self.failures >= thresholds.critical {
            return Some(Status::Critical);
        }
        (self.failures >= thresholds.warning).then_some(Status::Warning)
    }

    /// Whether a change of the output alone may be written now.
    pub(super) fn may_write_output(&mut self, now: Mono) -> bool {
        let is_due = now >= self.next_output_at;
        if is_due {
            self.next_output_at = now + OUTPUT_INTERVAL;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Status::{Critical, Passing, Warning};

    #[test]
    fn thresholds_count_consecutive_results() {
        let thresholds = Thresholds { passing: 2, warning: 2, critical: 3 };
        let letters = [('p', Passing), ('w', Warning), ('c', Critical)];
        for (stored, has_run, results, expected) in [
            (Critical, false, "pcccpp", "p-wc-p"),
            (Passing, false, "cwwcpcc", "c-w---w"),
            (Passing, true, "ccc", "-wc"),
            (Critical, true, "pp", "-p"),
            (Critical, true, "c", "c"),
        ] {
            let mut tracker = Tracker::new(stored, has_run);
            let step = |letter| {
                let status = tracker.count(letters.iter().find(|l| l.0 == letter).unwrap().1, thresholds);
                letters.iter().find(|l| Some(l.1) == status).map_or('-', |l| l.0)
            };
            assert_eq!(results.chars().map(step).collect::<String>(), expected, "{results}");
        }
    }

    #[test]
    fn failure_is_confirmed_when_it_is_worse_or_the_confirmation_is_old() {
        let (mut tracker, now) = (Tracker::new(Critical, true), Mono(1));
        assert!(tracker.needs_confirmation(Some(Critical), Critical, now));
        tracker.on_second_result(true, now);
        assert!(!tracker.needs_confirmation(Some(Critical), Critical, now));
        assert!(tracker.needs_confirmation(Some(Critical), Warning, now));
        assert!(tracker.needs_confirmation(None, Critical, now));
        assert!(tracker.needs_confirmation(Some(Critical), Critical, now + CONFIRMATION_TTL));
        assert_eq!([(); 3].map(|()| tracker.on_no_second_result()), [false, true, true]);
    }
}

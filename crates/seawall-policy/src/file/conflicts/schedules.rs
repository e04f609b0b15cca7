//! Checks explicit backoff schedules against the number of attempts.

use crate::file::problem::Finding;
use crate::file::set::Set;
use crate::retry::{self, ATTEMPTS_MAX};

/// Finds schedules with fewer or more delays than retries. Applies only if the file sets one of the two: the
/// `discovery` preset has a spare third delay on purpose.
pub(super) fn length_mismatch(set: &Set, is_explicit: impl Fn(&str) -> bool) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (name, policy) in set.defined::<retry::Policy>() {
        let table = format!("policy.retry.{name}");
        let key = format!("{table}.backoff.schedule");
        let (delays, attempts) = (policy.backoff.schedule.len(), policy.attempts);
        let retries = attempts.clamp(1, ATTEMPTS_MAX) as usize - 1;
        let is_overridden = is_explicit(&key) || is_explicit(&format!("{table}.attempts"));
        if delays == 0 || delays == retries || !is_overridden {
            continue;
        }
        let message = format!(
            "use {retries} delays for {attempts} attempts, or attempts = {}; the schedule has {delays}",
            delays + 1
        );
        findings.push(if delays < retries {
            Finding::error(key, format!("{message}, so the remaining delays are undefined"))
        } else {
            Finding::warning(key, format!("{message}, leaving {} unused", delays - retries))
        });
    }
    findings
}

//! When a scheduled verification is repeated.

use std::time::Duration;

use seawall_policy::Mono;

/// A failed verification makes `seawall status` fail, and a brief fault may have caused it, so it is repeated soon.
const VERIFY_RETRY_MIN: Duration = Duration::from_secs(30);
/// It is expensive, so the pause doubles up to this.
const VERIFY_RETRY_MAX: Duration = Duration::from_secs(3600);

/// What follows from this process's last verification.
#[derive(Default)]
pub(crate) struct Verifications {
    not_before: Mono,
    /// The current pause, if it failed.
    retry: Option<Duration>,
}

impl Verifications {
    pub(crate) fn record(&mut self, has_failed: bool, now: Mono, every: Duration) {
        let doubled = self.retry.map_or(VERIFY_RETRY_MIN, |pause| VERIFY_RETRY_MAX.min(pause * 2));
        self.retry = has_failed.then_some(doubled);
        self.not_before = now + every.min(self.retry.unwrap_or(VERIFY_RETRY_MAX));
    }

    /// A failure is repeated despite a recent success, which a wrong clock may have made look old.
    pub(crate) fn is_due(&self, has_recent_success: bool, now: Mono) -> bool {
        now >= self.not_before && (self.retry.is_some() || !has_recent_success)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_verification_is_repeated_with_backoff_until_one_succeeds() {
        let every = Duration::from_secs(86_400);
        let after = |seconds: u64| Mono(0) + Duration::from_secs(seconds);
        let mut verifications = Verifications::default();

        for pause in [30, 60, 120, 240, 480, 960, 1920, 3600, 3600] {
            verifications.record(true, Mono(0), every);
            assert!(!verifications.is_due(false, after(pause - 1)), "{pause}");
            assert!(verifications.is_due(true, after(pause)), "{pause}");
        }

        verifications.record(false, Mono(0), every);
        assert!(!verifications.is_due(true, after(3600)));
        assert!(verifications.is_due(false, after(3600)));
    }
}

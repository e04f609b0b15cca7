//! Compares a new version's instances with the old ones over the same period, so that an outage or a rush that hits
//! both blames neither. No I/O.
//!
//! A difference counts only if it is both large and unlikely to be chance. The caller looks about twenty times, so an
//! interim look needs stronger evidence than the final one. Samples are attempts, so retries hide nothing.
//!
//! Latency is compared as the share of attempts that got a response in time. A mean or a p95 would depend on which
//! side happened to get the few long requests, and would miss requests that never end. It can fail only the final
//! look, by when a cold start is a small part of the period.

use std::fmt;
use std::net::SocketAddr;
use std::time::Duration;

use super::fisher::p_value;
use super::{Counts, Reading};

/// How long to watch before a version may pass.
pub const WATCH_MIN: Duration = Duration::from_secs(10);
/// When to take the final look.
pub const WATCH_MAX: Duration = Duration::from_secs(20);

/// Finished attempts that each side needs before the absence of a regression means anything.
const SAMPLES_MIN: u64 = 10;
/// The p-value below which a difference is worth watching for longer.
const P_SUSPECT: f64 = 0.05;
/// The p-value that fails a version which has not had a single success.
const P_ALWAYS_FAILS: f64 = 0.01;
/// The p-value below which a difference is taken as real.
const P_REAL: f64 = 0.001;
/// The same for a test that is repeated, over looks or over latency bounds.
const P_REPEATED: f64 = 0.0001;
/// The least rise in the share of failures that matters.
const ERROR_RISE_MIN: f64 = 0.01;
/// Failures without any success that fail a version which has no old traffic to be compared with.
const LONE_FAILURES_MIN: u64 = 5;
/// A faster response is never slow: cold caches and an interpreter that has not compiled yet cost this much.
const SLOW_MS_MIN: u64 = 250;
/// Fewer slow responses may be just the first ones.
const SLOW_SAMPLES_MIN: u64 = 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Look {
    /// The caller can watch for longer.
    Interim,
    Final,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    Worse(Regression),
    /// It looks worse, which may be chance or a cold start, or only the old version has served requests so far.
    /// Never the result of [`Look::Final`].
    Suspect,
    NoWorse,
    /// Only its health can tell.
    TooLittleTraffic,
    /// No balancer could be read both times.
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Regression {
    #[error("in a sample, the new version failed {new} requests, and the old one {old}")]
    Errors { new: Share, old: Share },
    #[error(
        "the new version took over {new_ms} ms for {new} requests, and the old one over {old_ms} ms for {old}"
    )]
    Latency { new: Share, new_ms: u64, old: Share, old_ms: u64 },
}

/// A part of some attempts. `count` is at most `total`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Share {
    pub(super) count: u64,
    pub(super) total: u64,
}

impl Share {
    /// The failures among the finished attempts.
    fn failed(counts: &Counts) -> Share {
        // A server error is counted at its head, and as a failure only at its end.
        let count = counts.failures.max(counts.server_errors);
        Share { count, total: count.saturating_add(counts.responses.saturating_sub(counts.server_errors)) }
    }

    /// The attempts without a response within `bound_ms`, among those that have not failed.
    fn slower_than(counts: &Counts, bound_ms: u64) -> Share {
        let total = counts.attempts.saturating_sub(Share::failed(counts).count);
        let fast = counts.latency_ms.range(..=bound_ms).map(|(_, count)| *count);
        Share { count: fast.fold(total, u64::saturating_sub), total }
    }

    fn ratio(self) -> f64 {
        self.count as f64 / self.total.max(1) as f64
    }

    /// Infinite if all are counted.
    fn odds(self) -> f64 {
        self.ratio() / (1.0 - self.ratio())
    }
}

impl fmt::Display for Share {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} of {}", self.count, self.total)
    }
}

/// Judges the instances at `new` against those at `old`, by their traffic between two readings.
pub fn compare(
    before: &Reading,
    after: &Reading,
    new: &[SocketAddr],
    old: &[SocketAddr],
    look: Look,
) -> Verdict {
    let Some(new_counts) = after.counts_since(before, new) else {
        let has_no_balancers = after.balancers.is_empty() && after.unknown.is_empty();
        return if has_no_balancers { Verdict::TooLittleTraffic } else { Verdict::Unknown };
    };
    let old_counts = after.counts_since(before, old).unwrap_or_default();

    // Under load a breaker opens within milliseconds, and then all the evidence is older than the first reading.
    let is_ejected = |addr: &SocketAddr| before.backend(*addr).ejected;
    let new_failed = if new.iter().any(is_ejected) && !old.iter().any(is_ejected) {
        Share::failed(&counts_from_start(after, new))
    } else {
        Share::failed(&new_counts)
    };
    let old_failed = Share::failed(&old_counts);

    let is_untested = new_failed.total == 0 && old_counts.attempts + new_counts.attempts > 0;
    let errors = judge_errors(new_failed, old_failed, look);
    match errors.or_else(|| judge_latency(&new_counts, &old_counts, after.at.since(before.at), look)) {
        Some(verdict) => verdict,
        None if is_untested && look == Look::Interim => Verdict::Suspect,
        None if new_failed.total.min(old_failed.total) < SAMPLES_MIN => Verdict::TooLittleTraffic,
        None => Verdict::NoWorse,
    }
}

fn counts_from_start(reading: &Reading, addrs: &[SocketAddr]) -> Counts {
    let mut counts = Counts::default();
    for addr in addrs {
        counts.combine(&reading.backend(*addr).counts, u64::saturating_add);
    }
    counts
}

/// `None` if there is no objection.
fn judge_errors(new: Share, old: Share, look: Look) -> Option<Verdict> {
    if new.ratio() < old.ratio() + ERROR_RISE_MIN || new.odds() < 2.0 * old.odds() {
        return None;
    }

    let p = p_value(new, old);
    // A good version hardly ever fails most of its requests, so that needs less evidence.
    let mostly_fails = new.ratio() > 0.5;
    // On a quiet site there will be no better evidence, and a needless revert costs less than an outage.
    let only_new_fails = new.count == new.total && old.count == 0 && old.total > 0;
    let is_worse = match look {
        Look::Interim if only_new_fails && new.count >= 2 && p < P_ALWAYS_FAILS => true,
        Look::Final if only_new_fails => true,
        Look::Interim => new.count >= 3 && p < if mostly_fails { P_REAL } else { P_REPEATED },
        Look::Final if old.total == 0 => new.count == new.total && new.count >= LONE_FAILURES_MIN,
        Look::Final => new.count >= 2 && p < if mostly_fails { P_SUSPECT } else { P_REAL },
    };

    if is_worse {
        return Some(Verdict::Worse(Regression::Errors { new, old }));
    }
    (look == Look::Interim && (mostly_fails || p < P_SUSPECT)).then_some(Verdict::Suspect)
}

/// Objects if the new version, given at least twice the time, completes less than half the share that the old one does.
fn judge_latency(new_counts: &Counts, old_counts: &Counts, period: Duration, look: Look) -> Option<Verdict> {
    // An attempt in flight counts as slow, which is fair only for a bound that is short next to the period.
    let bounds = old_counts.latency_ms.range(..=period.as_millis() as u64 / 4).map(|(bound, _)| *bound);

    for old_ms in bounds.clone() {
        let new_ms = bounds.clone().find(|bound| *bound >= SLOW_MS_MIN.max(2 * old_ms))?;
        let new = Share::slower_than(new_counts, new_ms);
        let old = Share::slower_than(old_counts, old_ms);
        if 1.0 - new.ratio() >= (1.0 - old.ratio()) / 2.0 {
            continue;
        }

        let p = p_value(new, old);
        // The balancer avoids a busy backend, so one that hangs gets few requests.
        let hangs = new_counts.responses == 0 && p < P_REAL;
        let is_slower = new.count >= SLOW_SAMPLES_MIN && p < P_REPEATED;
        match look {
            Look::Interim if p < P_SUSPECT => return Some(Verdict::Suspect),
            Look::Final if hangs || is_slower => {
                return Some(Verdict::Worse(Regression::Latency { new, new_ms, old, old_ms }));
            }
            _ => {}
        }
    }
    None
}

//! Computes the recovery time as clients observe it.
//!
//! The service has recovered at the start of the first window of a few seconds whose success ratio is within
//! one percentage point of the ratio before the fault. A restarted process or a single success during an
//! outage is not recovery, and a single later failure does not undo it.

use std::time::Duration;

use crate::load::{BIN, Bin};

/// How far below the steady success ratio still counts as recovered.
pub const TOLERANCE: f64 = 0.01;

/// When the service recovered.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Recovery {
    /// This long after the fault; zero if clients noticed nothing.
    After(Duration),
    /// Not before the load ended.
    Never,
    /// There was no baseline, or the load ended less than one window after the fault.
    Unknown,
}

/// Success ratio of the arrivals scheduled in `from..to`; `None` if there were none.
#[must_use]
pub fn success_ratio(bins: &[Bin], from: Duration, to: Duration) -> Option<f64> {
    let first = bin_of(from).min(bins.len());
    let last = bin_of(to).clamp(first, bins.len());
    ratio(&bins[first..last])
}

/// Finds the first `window` after the fault with a success ratio of at least `steady` − [`TOLERANCE`].
///
/// Requests count at their *scheduled start*, so an outage ends with the first successful arrivals, not when
/// the last waiting request times out.
#[must_use]
pub fn recovery(bins: &[Bin], fault: Duration, window: Duration, steady: Option<f64>) -> Recovery {
    let width = bin_of(window).max(1);
    let (Some(steady), Some(after)) = (steady, bins.get(bin_of(fault)..)) else { return Recovery::Unknown };
    if after.len() < width {
        return Recovery::Unknown;
    }
    let good = |w: &[Bin]| ratio(w).is_some_and(|ratio| ratio >= steady - TOLERANCE);
    match after.windows(width).position(good) {
        Some(0) => Recovery::After(Duration::ZERO),
        Some(n) => Recovery::After((BIN * (bin_of(fault) + n) as u32).saturating_sub(fault)),
        None => Recovery::Never,
    }
}

fn bin_of(at: Duration) -> usize {
    (at.as_nanos() / BIN.as_nanos()) as usize
}

fn ratio(bins: &[Bin]) -> Option<f64> {
    let (ok, bad) =
        bins.iter().fold((0u64, 0u64), |(ok, bad), b| (ok + u64::from(b.ok), bad + u64::from(b.bad)));
    (ok + bad > 0).then(|| ok as f64 / (ok + bad) as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOW: Duration = Duration::from_secs(5);

    fn s(seconds: f64) -> Duration {
        Duration::from_secs_f64(seconds)
    }

    /// Ten requests every 100 ms, of which `failing(t)` fail.
    fn timeline(seconds: u32, failing: impl Fn(f64) -> u32) -> Vec<Bin> {
        (0..seconds * 10)
            .map(|n| {
                let bad = failing(f64::from(n) / 10.0);
                Bin { ok: 10 - bad, bad }
            })
            .collect()
    }

    fn after_fault_at_10(bins: &[Bin]) -> Recovery {
        recovery(bins, s(10.0), WINDOW, success_ratio(bins, s(0.0), s(10.0)))
    }

    #[test]
    fn invisible_outage_has_zero_recovery_time() {
        assert_eq!(after_fault_at_10(&timeline(30, |_| 0)), Recovery::After(Duration::ZERO));
    }

    #[test]
    fn full_outage_is_measured_exactly() {
        let bins = timeline(40, |t| if (10.0..22.0).contains(&t) { 10 } else { 0 });
        // A window tolerates 1 % of failures, half a bin here, so no earlier window is good.
        assert_eq!(after_fault_at_10(&bins), Recovery::After(s(12.0)));
    }

    #[test]
    fn one_good_second_is_not_recovery() {
        let bins =
            timeline(40, |t| if (10.0..14.0).contains(&t) || (15.0..20.0).contains(&t) { 10 } else { 0 });
        assert_eq!(after_fault_at_10(&bins), Recovery::After(s(10.0)));
    }

    #[test]
    fn rare_later_errors_are_within_tolerance() {
        // Below 1 %: 4 of 500 in any window.
        let bins = timeline(40, |t| u32::from(t > 10.0 && ((t * 10.0).round() as u32).is_multiple_of(13)));
        assert_eq!(after_fault_at_10(&bins), Recovery::After(Duration::ZERO));
    }

    #[test]
    fn recovery_is_relative_to_the_steady_ratio() {
        let bins = timeline(40, |t| if (10.0..15.0).contains(&t) { 10 } else { 1 });
        // The steady ratio is 90 %, so 89 % is enough; the window may include failing bins up to that 1 %.
        let Recovery::After(took) = after_fault_at_10(&bins) else { panic!() };
        assert!((s(4.8)..=s(5.0)).contains(&took), "{took:?}");
    }

    #[test]
    fn distinguishes_never_recovered_from_unknown() {
        assert_eq!(after_fault_at_10(&timeline(30, |t| if t < 10.0 { 0 } else { 10 })), Recovery::Never);
        assert_eq!(after_fault_at_10(&timeline(13, |_| 0)), Recovery::Unknown);
        assert_eq!(recovery(&timeline(30, |_| 0), s(10.0), WINDOW, None), Recovery::Unknown);
    }

    #[test]
    fn empty_bins_do_not_count_as_success() {
        let mut bins = timeline(30, |_| 0);
        bins[100..].fill(Bin::default());
        assert_eq!(after_fault_at_10(&bins), Recovery::Never);
    }

    #[test]
    fn fault_within_a_bin_uses_its_exact_time() {
        let bins = timeline(40, |t| if (10.0..12.0).contains(&t) { 10 } else { 0 });
        assert_eq!(recovery(&bins, s(10.05), WINDOW, Some(1.0)), Recovery::After(s(1.95)));
    }
}

//! The assertions for one seed.

use seawall_sim::{Options, run};

/// Seeds below this run with the other tests, the rest in `cargo xtask verify simulator`.
pub(crate) const IN_EVERY_RUN: u64 = 10;

pub(crate) fn check(seed: u64) {
    let report = run(Options::new(seed));
    assert!(report.violation.is_none(), "{report}");
    assert!(
        report.faults > 3 && report.completed > 100,
        "too few faults or requests for a meaningful run: {report}"
    );
}

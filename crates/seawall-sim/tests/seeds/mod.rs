//! What must hold for every seed.

use seawall_sim::{Options, run};

/// Seeds below this run with the other tests, the rest in `cargo xtask verify simulator`.
pub(crate) const IN_EVERY_RUN: u64 = 10;

pub(crate) fn check(seed: u64) {
    let report = run(Options::new(seed));
    assert!(report.wrong.is_none(), "{report}");
    assert!(report.faults > 3 && report.answered > 100, "too little happened to prove anything: {report}");
}

//! kill -9 of links at seeded random moments, and the exit codes of `seawall drill`.

use std::sync::Arc;

use seawall_drill::scenario::{Verdict, kill_moments};
use seawall_net::clock::SystemClock;

use crate::fleet::{quick_drill, seawall};

/// Kills in every run; `xtask soak links-kills` makes more.
const KILLS: u32 = 8;

#[test]
fn after_eight_kills_every_acknowledged_link_resolves_and_no_code_is_used_twice() {
    let report = kill_moments::run(&quick_drill(20_260_101), KILLS, Arc::new(SystemClock::new())).unwrap();
    assert_eq!(report.verdict, Verdict::Pass, "{}", report.table());
}

#[test]
fn a_drill_that_does_not_exist_is_a_usage_error() {
    let output = seawall(&["drill", "run", "nonsense"]);
    assert_eq!(output.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&output.stderr).contains("links-process-kill"));
}

#[test]
fn the_drill_without_retry_misses_its_target_and_exits_3() {
    let output =
        seawall(&["drill", "run", "links-process-kill", "--quick", "--without", "retry", "--seed", "1"]);
    let said = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(3), "{said}{}", String::from_utf8_lossy(&output.stderr));
    assert!(said.contains("client errors") && said.contains("FAIL"), "{said}");
}

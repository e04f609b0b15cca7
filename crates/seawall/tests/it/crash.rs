//! Crash test for links (SIGKILL at seeded random times), and the exit codes of `seawall drill`.

use std::sync::Arc;

use seawall_drill::scenario::{Options, Verdict, kill_moments};
use seawall_net::clock::SystemClock;

use crate::harness::{assert_exit, quick_drill, seawall};

/// Kills per run; `xtask soak links-kills` runs more.
const KILLS: u32 = 8;

#[test]
fn acknowledged_links_survive_eight_kills_with_unique_codes() {
    let dir = seawall_testkit::disk_dir();
    let options = Options { keep: Some(dir.path().to_owned()), ..quick_drill(20_260_101) };
    let report = kill_moments::run(&options, KILLS, Arc::new(SystemClock::new())).unwrap();
    assert_eq!(report.verdict, Verdict::Pass, "{}", report.table());
}

#[test]
fn unknown_drill_is_a_usage_error() {
    assert_exit(&seawall(&["drill", "run", "nonsense"]), 2, &["links-process-kill"]);
}

#[test]
fn drill_without_retry_misses_target_and_exits_3() {
    let output =
        seawall(&["drill", "run", "links-process-kill", "--quick", "--without", "retry", "--seed", "1"]);
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert_eq!(output.status.code(), Some(3), "{stdout}{}", String::from_utf8_lossy(&output.stderr));
    assert!(stdout.contains("client errors") && stdout.contains("FAIL"), "{stdout}");
}

//! Crash test: kills the graph with SIGKILL at seeded random times.

use std::sync::Arc;

use seawall_drill::scenario::{Options, graph_process_kill};
use seawall_net::clock::SystemClock;

use crate::harness::{assert_drill_holds, quick_drill};

/// Kills per run; `xtask soak graph-kills` runs more.
const KILLS: u32 = 8;

#[test]
fn graph_keeps_acknowledged_writes_after_eight_kills() {
    let dir = seawall_testkit::disk_dir();
    let options = Options { keep: Some(dir.path().to_owned()), ..quick_drill(20_260_103) };
    let report = graph_process_kill::run(&options, KILLS, Arc::new(SystemClock::new())).unwrap();
    assert_drill_holds(&report);
}

//! kill -9 of the graph at seeded random moments.

use std::sync::Arc;

use seawall_drill::scenario::{Verdict, graph_process_kill};
use seawall_net::clock::SystemClock;

use crate::fleet::quick_drill;

/// Kills in every run; `xtask soak graph-kills` makes more.
const KILLS: u32 = 8;

#[test]
fn after_eight_kills_the_graph_is_what_was_acknowledged_and_whole() {
    let report =
        graph_process_kill::run(&quick_drill(20_260_103), KILLS, Arc::new(SystemClock::new())).unwrap();
    assert_eq!(report.verdict, Verdict::Pass, "{}", report.table());
}

//! Crash test: kills the feed and its graph with SIGKILL.

use std::sync::Arc;

use seawall_drill::scenario::feed_process_kill;
use seawall_net::clock::SystemClock;

use crate::harness::{assert_drill_holds, quick_drill};

/// Kills per run; `xtask soak feed-kills` runs more.
const KILLS: u32 = 8;

#[test]
fn acknowledged_posts_reach_followers_once_after_eight_kills() {
    let report =
        feed_process_kill::run(&quick_drill(20_260_106), KILLS, Arc::new(SystemClock::new())).unwrap();
    assert_drill_holds(&report);
}

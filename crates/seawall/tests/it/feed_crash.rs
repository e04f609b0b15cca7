//! Crash test: kills the feed and its graph with SIGKILL.

use std::sync::Arc;

use seawall_drill::scenario::{Options, feed_process_kill};
use seawall_net::clock::SystemClock;

use crate::harness::{assert_drill_holds, quick_drill};

/// Kills per run; `xtask soak feed-kills` runs more.
const KILLS: u32 = 8;

#[test]
fn acknowledged_posts_reach_followers_once_after_eight_kills() {
    let dir = seawall_testkit::disk_dir();
    let options = Options { keep: Some(dir.path().to_owned()), ..quick_drill(20_260_106) };
    let report = feed_process_kill::run(&options, KILLS, Arc::new(SystemClock::new())).unwrap();
    assert_drill_holds(&report);
}

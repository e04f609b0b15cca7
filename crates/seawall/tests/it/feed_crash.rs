//! kill -9 of the feed and of the graph behind it.

use std::sync::Arc;

use seawall_drill::scenario::{Verdict, feed_process_kill};
use seawall_net::clock::SystemClock;

use crate::fleet::quick_drill;

/// Kills in every run; `xtask soak feed-kills` makes more.
const KILLS: u32 = 8;

#[test]
fn after_eight_kills_every_acknowledged_post_is_in_every_followers_feed_once() {
    let report =
        feed_process_kill::run(&quick_drill(20_260_106), KILLS, Arc::new(SystemClock::new())).unwrap();
    assert_eq!(report.verdict, Verdict::Pass, "{}", report.table());
}

//! kill -9 of chat at seeded random moments.

use std::sync::Arc;

use seawall_drill::scenario::{Verdict, chat_process_kill};
use seawall_net::clock::SystemClock;

use crate::fleet::quick_drill;

/// Kills in every run; `xtask soak chat-kills` makes more.
const KILLS: u32 = 8;

#[test]
fn after_eight_kills_every_session_has_heard_exactly_what_is_in_the_history() {
    let report =
        chat_process_kill::run(&quick_drill(20_260_102), KILLS, Arc::new(SystemClock::new())).unwrap();
    assert_eq!(report.verdict, Verdict::Pass, "{}", report.table());
}

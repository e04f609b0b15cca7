//! Crash test: kills chat with SIGKILL at seeded random times.

use std::sync::Arc;

use seawall_drill::scenario::chat_process_kill;
use seawall_net::clock::SystemClock;

use crate::harness::{assert_drill_holds, quick_drill};

/// Kills per run; `xtask soak chat-kills` runs more.
const KILLS: u32 = 8;

#[test]
fn sessions_receive_exactly_the_history_after_eight_kills() {
    let report =
        chat_process_kill::run(&quick_drill(20_260_102), KILLS, Arc::new(SystemClock::new())).unwrap();
    assert_drill_holds(&report);
}

//! Crash test: kills chat with SIGKILL at seeded random times.

use std::sync::Arc;

use seawall_drill::scenario::{Options, chat_process_kill};
use seawall_net::clock::SystemClock;

use crate::harness::{assert_drill_holds, quick_drill};

/// Kills per run; `xtask soak chat-kills` runs more.
const KILLS: u32 = 8;

#[test]
fn sessions_receive_exactly_the_history_after_eight_kills() {
    let dir = seawall_testkit::disk_dir();
    let options = Options { keep: Some(dir.path().to_owned()), ..quick_drill(20_260_102) };
    let report = chat_process_kill::run(&options, KILLS, Arc::new(SystemClock::new())).unwrap();
    assert_drill_holds(&report);
}

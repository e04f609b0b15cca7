//! The balancer's drills whose results do not depend on the machine's speed. `drill_matrix.rs` runs the others,
//! the time targets and the negative controls.

use std::sync::Arc;

use seawall_drill::scenario;
use seawall_net::clock::SystemClock;

use crate::harness::{assert_drill_holds, assert_exit, quick_drill, seawall};

fn assert_holds(drill: &str) {
    let scenario = scenario::find(drill).unwrap();
    let report = scenario.run(&quick_drill(20_260_107), Arc::new(SystemClock::new())).unwrap();
    assert_drill_holds(&report);
}

#[test]
fn backend_loss_fails_no_request() {
    assert_holds("balancer-backend-loss");
}

#[test]
fn hundred_reloads_fail_no_request_and_drop_no_websocket() {
    assert_holds("balancer-reloads");
}

#[test]
fn invalid_configurations_are_rejected_whole() {
    assert_holds("balancer-bad-config");
}

#[test]
fn soak_that_is_too_short_is_inconclusive() {
    let output = seawall(&["drill", "run", "balancer-soak", "--for", "1s"]);
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(!output.status.success() && stdout.contains("inconclusive"), "{stdout}");
    assert_exit(&seawall(&["drill", "run", "balancer-spike", "--for", "1s"]), 2, &["balancer-soak"]);
}

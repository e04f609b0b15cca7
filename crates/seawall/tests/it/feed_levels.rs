//! The feed loses one thing after the other, and its readers nothing to read.

use std::process::Output;

use crate::fleet::seawall;

#[test]
fn each_level_begins_for_its_own_reason_and_ends_with_it() {
    let Output { status, stdout, stderr } =
        seawall(&["drill", "run", "feed-levels", "--quick", "--seed", "1"]);
    assert_eq!(status.code(), Some(0), "{}", String::from_utf8_lossy(&[stdout, stderr].concat()));
}

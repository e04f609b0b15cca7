//! Rate limit presets.

use super::notation::{Per, Rate};
use super::policy::Policy;
use crate::alias;

/// Names accepted by [`preset`].
pub const PRESETS: &[&str] = &["create-link", "reconnect"];

/// Looks up a preset by name.
#[must_use]
pub fn preset(name: &str) -> Option<Policy> {
    match alias::resolve("rate", name) {
        "create-link" => Some(Policy::create_link()),
        "reconnect" => Some(Policy::reconnect()),
        _ => None,
    }
}

impl Policy {
    /// Per-client limit on creating links, against abuse. Sized for 18 links per second from all users
    /// together, and 1,800 after hundredfold growth. 20/s is more than one client needs and only 2 % of a
    /// database's 1,000 writes per second. A burst of 40 allows importing a page of links. A key is evictable
    /// after at most 2 s, so 65,536 keys suffice for 18 times that 1,800, even if every link comes from a
    /// different client.
    #[must_use]
    pub fn create_link() -> Policy {
        Policy { rate: Rate::new(20, Per::Second), burst: 40, keys_max: 65_536 }
    }

    /// Smooths reconnect storms. A failed chat gateway sends back 80,000 clients at once; at 2,000/s they
    /// reconnect in 40 s, within the one-minute recovery target. The burst is 100 ms worth: enough for
    /// clients woken by the same timer tick, while the worst second admits 2,200 instead of twice the rate.
    #[must_use]
    pub fn reconnect() -> Policy {
        Policy { rate: Rate::new(2_000, Per::Second), burst: 200, keys_max: 0 }
    }
}

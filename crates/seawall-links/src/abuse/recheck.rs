//! When the reputation service is asked again about a link that it has judged.
//!
//! Services charge per lookup, and a match can expire every few minutes, so repeats have an allowance. Held and working
//! links have one each, so that neither kind uses up the other's.

use seawall_policy::rate::{Limiter, Per, Policy, Rate};
use seawall_policy::{Mono, Wall};

use super::is_held;
use crate::link::StoredLink;

const MINUTE_MS: i64 = 60_000;
const DAY_MS: i64 = 24 * 60 * MINUTE_MS;
const PAUSE_MS_MAX: i64 = 90 * DAY_MS;

pub(super) struct Allowance {
    held: Limiter,
    working: Limiter,
}

impl Allowance {
    /// `None` for 0.
    pub(super) fn new(per_hour: u32) -> Option<Allowance> {
        let policy = Policy { rate: Rate::new(per_hour, Per::Hour), burst: per_hour, keys_max: 0 };
        (per_hour > 0).then(|| Allowance { held: Limiter::new(&policy), working: Limiter::new(&policy) })
    }

    pub(super) fn take(&self, link: &StoredLink, now: Mono) -> bool {
        let limiter = if is_held(link) { &self.held } else { &self.working };
        limiter.check(now).is_ok()
    }
}

/// The next turn of a link that was clean, or that missed its turn. The pause is the time since its last change, so it
/// doubles.
pub(super) fn next_turn(link: &StoredLink, now: Wall) -> Wall {
    let unchanged_for = now.0 - link.updated_at.unwrap_or(link.created_at).0;
    let pause = if is_held(link) {
        unchanged_for.clamp(MINUTE_MS, DAY_MS)
    } else {
        unchanged_for.clamp(DAY_MS, PAUSE_MS_MAX)
    };
    Wall(now.0 + pause)
}

/// The next turn after a match. The bounds are for a service whose clock differs from ours.
pub(super) fn at_expiry(expires_at: Wall, now: Wall) -> Wall {
    Wall(expires_at.0.clamp(now.0 + MINUTE_MS, now.0 + DAY_MS))
}

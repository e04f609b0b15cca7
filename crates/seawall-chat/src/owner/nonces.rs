//! Decides when a message's nonce has expired.
//!
//! A message's id has its wall time, by which it looks old after the clock steps forward. So this process also remembers,
//! by its monotonic clock, the seconds in which it has lately made such ids. Other messages have only their wall time.

use std::collections::VecDeque;
use std::sync::{Mutex, PoisonError};

use seawall_policy::{Clock, Mono};

use super::limits::NONCE_TTL;
use crate::id::Id;

/// One for each second of [`NONCE_TTL`], with room for guilds whose ids are ahead of the clock.
const SECONDS_MAX: usize = 2048;

/// Each recent second of an id, and when it was first used.
#[derive(Default)]
pub(super) struct NonceAges(Mutex<VecDeque<(i64, Mono)>>);

impl NonceAges {
    pub(super) fn record(&self, message: Id, now: Mono) {
        let second = second_of(message);
        let mut recent = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if recent.back().is_some_and(|(last, _)| *last == second) {
            return;
        }
        if recent.len() == SECONDS_MAX {
            recent.pop_front();
        }
        recent.push_back((second, now));
    }

    pub(super) fn has_expired(&self, message: Id, clock: &dyn Clock) -> bool {
        if clock.wall().0.saturating_sub(message.time().0) <= NONCE_TTL.as_millis() as i64 {
            return false;
        }
        let now = clock.now();
        let recent = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        !recent.iter().any(|(second, at)| *second == second_of(message) && now.since(*at) <= NONCE_TTL)
    }
}

fn second_of(message: Id) -> i64 {
    message.time().0 / 1000
}

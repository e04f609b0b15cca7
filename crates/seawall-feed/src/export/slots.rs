//! Limits the exports that run at once. All of a user's requests reach one process, so that process can count them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use parking_lot::Mutex;
use seawall_net::problem::Problem;

use crate::id::Id;

const EXPORTS_MAX: usize = 4;
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// The users whose export is running.
#[derive(Clone, Default)]
pub(crate) struct Slots(Arc<Mutex<BTreeSet<Id>>>);

pub(super) struct Slot {
    slots: Slots,
    user: Id,
}

impl Slots {
    pub(super) fn acquire(&self, user: Id) -> Result<Slot, Problem> {
        let busy = |message: &'static str| {
            Problem::new(StatusCode::TOO_MANY_REQUESTS, "too_many", message).retry_in(RETRY_AFTER)
        };
        let mut running = self.0.lock();
        if running.contains(&user) {
            return Err(busy("your earlier export is still running; wait for it, or cancel its download"));
        }
        if running.len() >= EXPORTS_MAX {
            return Err(busy("the server is busy with other exports; try again in a few minutes"));
        }

        running.insert(user);
        Ok(Slot { slots: self.clone(), user })
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.slots.0.lock().remove(&self.user);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::id;

    #[test]
    fn exports_are_limited_per_user_and_in_all() {
        let slots = Slots::default();
        let held = [1, 1, 2, 3, 4, 5].map(|user| slots.acquire(id(user)).ok());
        assert_eq!(held.each_ref().map(Option::is_some), [true, false, true, true, true, false]);

        drop(held);
        assert!(slots.acquire(id(1)).is_ok());
    }
}

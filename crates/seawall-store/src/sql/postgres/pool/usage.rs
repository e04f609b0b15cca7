//! Tells a pool under load from one that serves only leases and periodic jobs.
//!
//! A new connection costs the server a process, a TLS handshake, and the planning of every statement again. Under load the next
//! burst is near, so closing the surplus between two bursts would add that work when the server is busiest.

use std::collections::VecDeque;

use seawall_policy::Mono;

use crate::limits;

/// Connections returned within [`limits::SURPLUS_IDLE_MAX`]: 20 a second, twice the transactions of an idle process.
pub(super) const BUSY_MIN: usize = 100;

pub(super) struct Usage {
    /// When the latest connections were returned, oldest first.
    returned: VecDeque<Mono>,
}

impl Usage {
    pub(super) fn new() -> Usage {
        Usage { returned: VecDeque::with_capacity(BUSY_MIN) }
    }

    pub(super) fn record(&mut self, now: Mono) {
        if self.returned.len() == BUSY_MIN {
            self.returned.pop_front();
        }
        self.returned.push_back(now);
    }

    pub(super) fn is_busy(&self, now: Mono) -> bool {
        self.returned.len() == BUSY_MIN && now.since(self.returned[0]) < limits::SURPLUS_IDLE_MAX
    }
}

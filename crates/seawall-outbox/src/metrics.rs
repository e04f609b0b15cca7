//! Outbox metrics. They have no label for the destination, because a system's users may create destinations.

use seawall_net::telemetry::{Counter, Gauge, Scope};

pub(crate) struct Metrics {
    pub(crate) delivered: Counter,
    pub(crate) errors: Counter,
    pub(crate) failed: Counter,
    pub(crate) dropped: Counter,
    pub(crate) pending_now: Gauge,
    pub(crate) failed_now: Gauge,
    pub(crate) pending_age: Gauge,
}

impl Metrics {
    pub(crate) fn new(scope: &Scope) -> Metrics {
        Metrics {
            delivered: scope.counter("outbox_delivered", "Messages that this process delivered"),
            errors: scope.counter("outbox_errors", "Attempts that did not deliver their message"),
            failed: scope.counter("outbox_failed", "Messages that this process gave up on"),
            dropped: scope.counter("outbox_dropped", "Messages deleted at the backlog limit"),
            pending_now: scope.gauge("outbox_pending_messages", "Pending messages in the store"),
            failed_now: scope.gauge("outbox_failed_messages", "Failed messages in the store"),
            pending_age: scope.gauge("outbox_pending_age_seconds", "Age of the oldest pending message"),
        }
    }
}

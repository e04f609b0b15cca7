//! Decides when a group may follow those in flight.
//!
//! A shard commits one group at a time, each with an fsync and perhaps a wait for a standby. Groups that are sent faster only
//! queue on the server, where they cannot merge any more. So they overlap only as far as the time goes to the network.

use std::ops::Range;
use std::time::Duration;

use seawall_policy::Mono;

/// Groups in flight. A write then waits for an eighth of a round trip before it is sent.
const IN_FLIGHT_MAX: u32 = 8;

/// Timers are no finer, and a shorter wait is not worth a smaller group.
const INTERVAL_MIN: Duration = Duration::from_millis(1);

/// Moving averages over the last few groups.
#[derive(Default)]
pub(super) struct Pacing {
    /// From sending a group to the result of its BEGIN.
    network: Duration,
    /// From then to the result of its COMMIT. It includes the wait for other processes, so all slow down together.
    server: Duration,
}

impl Pacing {
    pub(super) fn record(&mut self, network: Duration, server: Duration) {
        if self.network.is_zero() {
            *self = Pacing { network, server };
        }
        self.network = (self.network * 3 + network) / 4;
        self.server = (self.server * 3 + server) / 4;
    }

    /// When another group may be sent, given when the oldest and the newest in flight were. The interval leaves half of the
    /// shard's time to others. Once the oldest is overdue, further writes stay in the queue, where they can still be rejected.
    pub(super) fn window(&self, in_flight: usize, oldest: Mono, newest: Mono) -> Option<Range<Mono>> {
        let interval = (self.server * 2).max(self.network / IN_FLIGHT_MAX).max(INTERVAL_MIN);
        let window = newest + interval..oldest + self.network;
        (in_flight < IN_FLIGHT_MAX as usize && !window.is_empty()).then_some(window)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn groups_overlap_only_while_the_network_takes_longer_than_the_server() {
        let ms = Duration::from_millis;
        for (network, server, in_flight, expected) in [
            (10, 1, 1, Some(2..10)),
            (80, 1, 7, Some(10..80)),
            (80, 1, 8, None),
            (10, 11, 1, None),
            (1, 0, 1, None),
        ] {
            let mut pacing = Pacing::default();
            pacing.record(ms(network), ms(server));

            let expected =
                expected.map(|window: Range<u64>| Mono(0) + ms(window.start)..Mono(0) + ms(window.end));
            assert_eq!(
                pacing.window(in_flight, Mono(0), Mono(0)),
                expected,
                "{network} {server} {in_flight}"
            );
        }
    }
}

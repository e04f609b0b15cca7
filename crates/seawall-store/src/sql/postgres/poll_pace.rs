//! Decides how soon one poll may follow another.
//!
//! The interval bounds the load on the database. If that is distant, round trips delay an event enough already, so a process
//! whose clients wait for events halves the interval.

use std::time::Duration;

use crate::limits;

/// Well above a round trip between the zones of one region.
const DISTANT_MIN: Duration = Duration::from_millis(5);

/// Lets a reader take its [prefetched](crate::prefetch) bodies. Until it has, polls bring no more.
const HANDOVER: Duration = Duration::from_millis(2);

#[derive(Default)]
pub(super) struct PollPace {
    /// The minimum, so that a server that is merely busy gets no further load.
    round_trip: Option<Duration>,
}

impl PollPace {
    /// Records how long a request on the monitor's connection took.
    pub(super) fn record(&mut self, took: Duration) {
        self.round_trip = Some(self.round_trip.map_or(took, |fastest| fastest.min(took)));
    }

    pub(super) fn is_distant(&self) -> bool {
        self.round_trip.is_some_and(|round_trip| round_trip >= DISTANT_MIN)
    }

    /// The pause after a round that `took` this long.
    pub(super) fn pause(&self, took: Duration, prefetches: bool) -> Duration {
        if prefetches && self.is_distant() {
            (limits::WATCH_EVERY / 2).saturating_sub(took).max(HANDOVER)
        } else {
            limits::WATCH_EVERY.saturating_sub(took)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_distance_shortens_the_interval_and_only_for_a_prefetching_reader() {
        let ms = Duration::from_millis;
        for (fastest, took, prefetches, pause) in
            [(1, 11, true, 9), (10, 11, false, 9), (10, 11, true, 2), (6, 6, true, 4), (30, 30, true, 2)]
        {
            let mut pace = PollPace::default();
            pace.record(ms(fastest));
            pace.record(ms(took));
            assert_eq!(pace.pause(ms(took), prefetches), ms(pause), "{fastest} {took} {prefetches}");
        }
    }
}

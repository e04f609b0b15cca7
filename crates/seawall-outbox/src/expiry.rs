//! Keeps a wrong wall clock from expiring rows.
//!
//! With correct clocks, a regular cleanup finds its oldest row barely past the age limit. A row that is far past it
//! means either downtime or a wrong clock, here or on the host that wrote it. The two look the same, so expiry waits
//! on the monotonic clock for as long as the row was overdue, which leaves time to correct the clock.

use std::time::Duration;

use seawall_policy::{Mono, Wall};

/// The wait is kept in memory, and a process that restarts daily must still reach its end.
const WAIT_MAX: Duration = Duration::from_secs(12 * 3600);

/// Delays one age limit on one group of rows by as long as the oldest is overdue, up to 12 hours.
#[derive(Debug, Default)]
pub struct ExpiryDelay(Option<Overdue>);

/// When a row was first found to be older than the cutoff.
#[derive(Debug)]
struct Overdue {
    oldest: Wall,
    cutoff: Wall,
    found_at: Mono,
}

impl ExpiryDelay {
    /// The time before which rows may expire now, if any may. Call it at every cleanup, with the time of the oldest row
    /// and the cutoff by the wall clock.
    pub fn confirm(&mut self, oldest: Option<Wall>, cutoff: Wall, now: Mono) -> Option<Wall> {
        let oldest = oldest.filter(|oldest| *oldest < cutoff);
        self.0.take_if(|first| Some(first.oldest) != oldest);
        let oldest = oldest?;
        let first = self.0.get_or_insert(Overdue { oldest, cutoff, found_at: now });

        let wait = Duration::from_millis(first.cutoff.0.abs_diff(oldest.0)).min(WAIT_MAX);
        let waited = now.since(first.found_at);
        // A step of the clock during the wait does not count.
        let steady = Wall(first.cutoff.0.saturating_add(waited.as_millis().try_into().unwrap_or(i64::MAX)));
        (waited >= wait).then_some(cutoff.min(steady))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_waits_for_as_long_as_the_oldest_row_was_overdue() {
        let wall = |hours: i64| Wall(hours * 3_600_000);
        // In hours: the uptime, the oldest row and the cutoff. Only the last cleanup may expire rows.
        for (case, cleanups, expected) in [
            ("a correct clock", [(0, 0, 0), (1, 0, 1), (2, 0, 2)], Some(2)),
            ("long downtime", [(0, 0, 960), (11, 0, 971), (12, 0, 972)], Some(972)),
            ("a step during the wait", [(0, 0, 0), (1, 0, 1), (2, 0, 960)], Some(2)),
            ("ahead twice", [(0, 0, 960), (1, 0, -70), (20, 0, 980)], None),
            ("ahead while rows come and go", [(0, 0, 960), (12, 12, 972), (24, 24, 984)], None),
        ] {
            let mut expiry = ExpiryDelay::default();
            let confirmed = cleanups.map(|(uptime, oldest, cutoff): (u64, i64, i64)| {
                expiry.confirm(Some(wall(oldest)), wall(cutoff), Mono(0) + Duration::from_secs(uptime * 3600))
            });
            assert_eq!(confirmed, [None, None, expected.map(wall)], "{case}");
        }
    }
}

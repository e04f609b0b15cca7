//! A common schedule for periodic work.
//!
//! Waking a thread costs more than most periodic work does. Loops that each sleep for their own period drift apart and
//! wake it separately. Ticks are multiples of the period since one origin, so loops with periods such as 250 ms and 1 s
//! share their wake-ups. Each process has its own origin, which keeps a fleet from acting in step.

use std::sync::LazyLock;
use std::time::Duration;

use seawall_policy::{Clock, Mono};
use tokio::time::Sleep;

use crate::clock::SystemClock;

static CLOCK: LazyLock<SystemClock> = LazyLock::new(SystemClock::new);

/// The time until the next tick of `period`. It can be very short, so it is no back-off.
#[must_use]
pub fn until_next(period: Duration) -> Duration {
    remaining(period, CLOCK.now())
}

/// Sleeps until the next tick of `period`.
pub fn next(period: Duration) -> Sleep {
    tokio::time::sleep(until_next(period))
}

fn remaining(period: Duration, now: Mono) -> Duration {
    let elapsed = u128::from(now.0).checked_rem(period.as_nanos()).unwrap_or(0);
    period.saturating_sub(Duration::from_nanos(elapsed as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn next_tick_is_the_next_multiple_of_the_period() {
        let ms = Duration::from_millis;
        for (period, now, expected) in [(250, 1_990, 10), (1_000, 1_990, 10), (250, 2_000, 250), (0, 7, 0)] {
            assert_eq!(remaining(ms(period), Mono(0) + ms(now)), ms(expected), "{period} at {now}");
        }
    }
}

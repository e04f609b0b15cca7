//! Exponentially decayed counts of one user's interactions with another.

use serde::{Deserialize, Serialize};

/// The longest half-life, in seconds. It is four weeks, not a calendar month, so that the other two decay
/// factors are integer powers of this one and a single exponential suffices.
const MONTH: f32 = 28.0 * 86_400.0;

/// Interaction counts with half-lives of one day, one week and four weeks.
///
/// An update needs only the previous counts and the time, and updates commute: a delayed event counts as if
/// it had arrived on time.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
pub struct DecayedCounts {
    /// Time of the last interaction, in Unix seconds; 0 means never.
    pub last: u32,
    /// The count with a half-life of one day, as of `last`.
    pub day: f32,
    /// The count with a half-life of one week, as of `last`.
    pub week: f32,
    /// The count with a half-life of four weeks, as of `last`.
    pub month: f32,
}

impl DecayedCounts {
    /// Adds an interaction at time `at`. `weight` must be finite and positive.
    #[must_use]
    pub fn add(self, at: u32, weight: f32) -> DecayedCounts {
        let last = self.last.max(at);
        let [day, week, month] = self.at(last);
        let added = decay_factors(last - at);
        DecayedCounts {
            last,
            day: day + weight * added[0],
            week: week + weight * added[1],
            month: month + weight * added[2],
        }
    }

    /// Returns the day, week and month counts decayed to `now`. Times before `last` apply no decay.
    #[must_use]
    pub fn at(self, now: u32) -> [f32; 3] {
        let factors = decay_factors(now.saturating_sub(self.last));
        [self.day * factors[0], self.week * factors[1], self.month * factors[2]]
    }
}

/// Returns the day, week and month decay factors after `seconds`.
fn decay_factors(seconds: u32) -> [f32; 3] {
    let month = (-(seconds as f32) / MONTH).exp2();
    let week = (month * month) * (month * month);
    let day = week * (week * week) * (week * week) * (week * week);
    [day, week, month]
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const DAY: u32 = 86_400;

    fn is_near(a: [f32; 3], b: [f32; 3]) -> bool {
        a.iter().zip(b).all(|(a, b)| (a - b).abs() <= 1e-4 * b.abs().max(1.0))
    }

    #[test]
    fn each_count_halves_after_its_half_life() {
        let counts = DecayedCounts::default().add(1_000, 8.0);
        assert_eq!(counts.at(1_000), [8.0, 8.0, 8.0]);
        assert!((counts.at(1_000 + DAY)[0] - 4.0).abs() < 1e-4);
        assert!((counts.at(1_000 + 7 * DAY)[1] - 4.0).abs() < 1e-4);
        assert!((counts.at(1_000 + 28 * DAY)[2] - 4.0).abs() < 1e-4);
    }

    #[test]
    fn counts_decay_to_zero_without_overflow() {
        assert_eq!(DecayedCounts::default().add(1, 1e6).at(u32::MAX), [0.0; 3]);
    }

    #[test]
    fn earlier_time_applies_no_decay() {
        let counts = DecayedCounts::default().add(5_000, 1.0);
        assert_eq!(counts.at(10), [1.0; 3]);
    }

    proptest! {
        #[test]
        fn order_of_updates_does_not_matter(
            events in prop::collection::vec((1_700_000_000..1_720_000_000u32, 0.5..5.0f32), 1..20),
        ) {
            let sum = |events: &mut dyn Iterator<Item = &(u32, f32)>| {
                events.fold(DecayedCounts::default(), |counts, (at, weight)| counts.add(*at, *weight))
            };
            let (forward, backward) = (sum(&mut events.iter()), sum(&mut events.iter().rev()));
            prop_assert_eq!(forward.last, backward.last);
            prop_assert!(is_near(forward.at(forward.last), backward.at(backward.last)), "{:?} {:?}", forward, backward);
        }
    }
}

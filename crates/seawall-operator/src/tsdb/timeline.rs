//! The times at which a target was scraped, shared by all of its series, and their thinning with age.

const MINUTE: i64 = 60_000;
const HOUR: i64 = 60 * MINUTE;
/// A week and a day, so that today can be compared with the same day of last week.
pub(super) const RETENTION: i64 = 8 * 24 * HOUR;
/// From each age on, one scrape per interval is kept: about 630 in all, plus the last 10 minutes in full.
const TIERS: [(i64, i64); 4] =
    [(24 * HOUR, HOUR), (6 * HOUR, 10 * MINUTE), (HOUR, 2 * MINUTE), (10 * MINUTE, 15_000)];
/// A longer time between two scrapes is a gap, as while the operator was stopped.
const GAP: i64 = 5 * MINUTE;

#[derive(Debug, Clone, Copy)]
pub(super) struct Scrape {
    /// Milliseconds since 1970, like every time in this module.
    pub at: i64,
    /// The number of scrapes that this one stands for: itself and those removed just before it.
    pub weight: u32,
}

/// Keeps the last scrape of each interval. Each step of `coarseness` halves the ages and doubles the intervals.
pub(super) fn thin(timeline: &mut Vec<Scrape>, now: i64, coarseness: u32) {
    let interval = |at: i64| {
        let tier = TIERS.iter().find(|(age, _)| now - at > (age >> coarseness).max(MINUTE))?;
        Some((tier.1, at.div_euclid(tier.1 << coarseness)))
    };
    timeline.retain(|scrape| now - scrape.at <= RETENTION);

    let starts = starts(timeline, GAP << coarseness);
    timeline.dedup_by(|next, kept| {
        let is_start = starts.binary_search(&kept.at).is_ok();
        let is_same = !is_start && interval(next.at).is_some_and(|own| interval(kept.at) == Some(own));
        if is_same {
            *kept = Scrape { at: next.at, weight: kept.weight.saturating_add(next.weight) };
        }
        is_same
    });
}

/// The times of the first scrape and of each that follows a gap. They stay, or what counters gained in their
/// intervals would be lost, and a gap would be filled like a thinned interval.
fn starts(timeline: &[Scrape], gap: i64) -> Vec<i64> {
    let gaps = timeline.windows(2).filter(|pair| pair[1].weight == 1 && pair[1].at - pair[0].at > gap);
    let first = timeline.first().map(|scrape| scrape.at);
    first.into_iter().chain(gaps.map(|pair| pair[1].at)).collect()
}

//! One link's counters for one day (UTC), and their encoding.
//!
//! Each hour has a counter per class of user agent, per country and per referrer, but none per combination of them.
//! That keeps a day below 100 KB however many clicks it has, and a year of statistics at 365 rows.

use seawall_net::varint;

use super::agent::Agent;
use super::click::Click;
use super::referrer::OTHER;
use super::sketch::{Observation, Sketch};

/// Referrers that a day tells apart. Later ones count as [`OTHER`].
pub(super) const REFERRERS_MAX: usize = 100;

/// What a counter counts. Bots appear only under `Agent`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Dimension {
    /// Visitors whose first click of the day was in this hour. Unlike a sketch, this can be added up over any period.
    Visitors,
    Agent(Agent),
    Country([u8; 2]),
    /// A position in [`Day::referrers`].
    Referrer(u16),
}

impl Dimension {
    fn key(self, hour: u32) -> u32 {
        let (kind, value) = match self {
            Dimension::Visitors => (0, 0),
            Dimension::Agent(agent) => (1, agent.0),
            Dimension::Country(code) => (2, u16::from_be_bytes(code)),
            Dimension::Referrer(position) => (3, position),
        };
        hour << 18 | kind << 16 | u32::from(value)
    }

    fn of(key: u32) -> Dimension {
        match (key >> 16 & 3, key as u16) {
            (0, _) => Dimension::Visitors,
            (1, value) => Dimension::Agent(Agent(value)),
            (2, value) => Dimension::Country(value.to_be_bytes()),
            (_, value) => Dimension::Referrer(value),
        }
    }
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Day<'a> {
    /// Host names; empty for clicks without a referrer.
    pub(super) referrers: Vec<&'a [u8]>,
    /// Ordered by key.
    counters: Vec<(u32, u64)>,
}

/// How many clicks were added to a day.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Added {
    pub(super) clicks: u64,
    pub(super) bots: u64,
}

impl<'a> Day<'a> {
    /// Each counter with its hour, from 0 to 23, in order of time.
    pub(super) fn counters(&self) -> impl Iterator<Item = (u32, Dimension, u64)> {
        self.counters.iter().map(|(key, count)| (key >> 18, Dimension::of(*key), *count))
    }

    /// Counts clicks of this day. `sketch` has the day's earlier visitors.
    pub(super) fn add(
        &mut self,
        clicks: impl Iterator<Item = (Observation, Click<'a>)>,
        sketch: &mut Sketch,
    ) -> Added {
        let (mut added, mut last_hour) = (Added::default(), None);
        for (visitor, click) in clicks {
            let hour = click.hour % 24;
            *self.counter(hour, Dimension::Agent(click.agent)) += 1;
            if click.agent.is_bot() {
                added.bots += 1;
                continue;
            }
            if let Some(last) = last_hour.replace(hour).filter(|last| *last != hour) {
                self.count_new_visitors(last, sketch);
            }
            added.clicks += 1;
            sketch.insert(visitor);
            *self.counter(hour, Dimension::Country(click.country)) += 1;
            let referrer = self.referrer(click.referrer);
            *self.counter(hour, Dimension::Referrer(referrer)) += 1;
        }
        last_hour.into_iter().for_each(|hour| self.count_new_visitors(hour, sketch));
        added
    }

    /// Credits `hour` with the growth of the estimate, up to one visitor per click.
    fn count_new_visitors(&mut self, hour: u32, sketch: &Sketch) {
        let (mut earlier, mut clicks) = (0, 0);
        for (at, dimension, count) in self.counters() {
            match dimension {
                Dimension::Visitors => earlier += count,
                Dimension::Country(_) if at == hour => clicks += count,
                _ => {}
            }
        }
        let visitors = self.counter(hour, Dimension::Visitors);
        *visitors = clicks.min(*visitors + sketch.estimate().saturating_sub(earlier));
    }

    fn counter(&mut self, hour: u32, dimension: Dimension) -> &mut u64 {
        let key = dimension.key(hour);
        let at = self.counters.binary_search_by_key(&key, |(key, _)| *key).unwrap_or_else(|at| {
            self.counters.insert(at, (key, 0));
            at
        });
        &mut self.counters[at].1
    }

    fn referrer(&mut self, host: &'a [u8]) -> u16 {
        // Not `==` alone, which calls `memcmp` even for the empty host of most clicks.
        let is_same = |known: &&[u8]| known.len() == host.len() && (host.is_empty() || *known == host);
        if let Some(at) = self.referrers.iter().position(is_same) {
            return at as u16;
        }
        if self.referrers.len() >= REFERRERS_MAX && !host.is_empty() && host != OTHER.as_bytes() {
            return self.referrer(OTHER.as_bytes());
        }
        self.referrers.push(host);
        self.referrers.len() as u16 - 1
    }

    /// The number of referrers, each with its length, and then each counter as the step to its key and its count.
    /// Numbers are LEB128.
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(16 * self.referrers.len() + 4 * self.counters.len());
        varint::put(&mut out, self.referrers.len() as u64);
        for host in &self.referrers {
            varint::put(&mut out, host.len() as u64);
            out.extend_from_slice(host);
        }
        let mut previous = 0;
        for (key, count) in &self.counters {
            varint::put(&mut out, u64::from(key - previous));
            varint::put(&mut out, *count);
            previous = *key;
        }
        out
    }

    /// `None` if `bytes` are damaged.
    pub(super) fn decode(mut bytes: &'a [u8]) -> Option<Day<'a>> {
        let mut day = Day { referrers: Vec::new(), counters: Vec::with_capacity(bytes.len() / 2) };
        for _ in 0..varint::take_wrapping(&mut bytes)? {
            let len = varint::take_wrapping(&mut bytes)?;
            day.referrers.push(bytes.split_off(..usize::try_from(len).ok()?)?);
        }
        let mut key = 0_u32;
        while !bytes.is_empty() {
            key = key.checked_add(varint::take_wrapping(&mut bytes)?.try_into().ok()?)?;
            day.counters.push((key, varint::take_wrapping(&mut bytes)?));
        }
        Some(day)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn click(hour: u32, visitor: u16, referrer: &[u8]) -> (Observation, Click<'_>) {
        (
            Observation(visitor << 5 | 1),
            Click { hour, agent: Agent(1), country: *b"DE", link: b"abc", referrer },
        )
    }

    #[test]
    fn visitor_counts_in_the_hour_of_the_first_click() {
        let (mut day, mut sketch) = (Day::default(), Sketch::default());
        day.add(
            [click(1, 7, b""), click(1, 7, b""), click(2, 7, b""), click(2, 8, b"")].into_iter(),
            &mut sketch,
        );
        day.add([click(3, 8, b"")].into_iter(), &mut sketch);
        let visitors = day.counters().filter(|(_, dimension, _)| *dimension == Dimension::Visitors);
        assert_eq!(Vec::from_iter(visitors.map(|(hour, _, count)| (hour, count))), [(1, 1), (2, 1), (3, 0)]);
    }

    #[test]
    fn referrers_are_bounded_and_survive_encoding() {
        let hosts: Vec<String> = (0..300).map(|n| format!("r{n}.example")).chain([String::new()]).collect();
        let mut day = Day::default();
        day.add(hosts.iter().map(|host| click(23, 1, host.as_bytes())), &mut Sketch::default());
        assert_eq!(day.referrers[REFERRERS_MAX..], [OTHER.as_bytes(), b""]);
        assert!(day.counters().any(|counter| counter == (23, Dimension::Referrer(100), 200)));
        let bytes = day.encode();
        assert_eq!(Day::decode(&bytes[..bytes.len() - 1]), None);
        assert_eq!(Day::decode(&bytes), Some(day));
    }
}

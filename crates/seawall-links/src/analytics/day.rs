//! One link's counters for one day (UTC), and their encoding.
//!
//! Each hour has a counter per class of user agent, per country and per referrer, but none per combination of them.
//! That keeps a day below 300 KB however many clicks it has, and a year of statistics at 365 rows.
//!
//! A counter's key has a slot. Slots 0 to 23 are the hours. The next 48 say how much of each hour was in its second and
//! third part, for time zones such as India's. Release 0.2.0 keeps the slots above 23 without reading them.

use seawall_net::varint;

use super::agent::Agent;
use super::click::{Click, PART_BITS};
use super::referrer::OTHER;
use super::sketch::{Observation, Sketch};

/// Referrers that a day tells apart. The smallest count as [`OTHER`].
pub(super) const REFERRERS_MAX: usize = 100;
const HOURS: u32 = 24;
/// Holds the weight that a referrer has taken over from the one that it replaced.
const INHERITED_SLOT: u32 = 3 * HOURS;
const SLOT_SHIFT: u32 = 18;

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
    fn key(self, slot: u32) -> u32 {
        let (kind, value) = match self {
            Dimension::Visitors => (0, 0),
            Dimension::Agent(agent) => (1, agent.0),
            Dimension::Country(code) => (2, u16::from_be_bytes(code)),
            Dimension::Referrer(position) => (3, position),
        };
        slot << SLOT_SHIFT | kind << 16 | u32::from(value)
    }

    fn of(key: u32) -> Dimension {
        match (key >> 16 & 3, key as u16) {
            (0, _) => Dimension::Visitors,
            // A fold by release 0.2.0 leaves these bits in.
            (1, value) => Dimension::Agent(Agent(value & !PART_BITS)),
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
        self.slots().take_while(|(slot, ..)| *slot < HOURS)
    }

    fn slots(&self) -> impl Iterator<Item = (u32, Dimension, u64)> {
        self.counters.iter().map(|(key, count)| (key >> SLOT_SHIFT, Dimension::of(*key), *count))
    }

    /// Divides one of [`Day::counters`] among the parts of its hour. Visitors are divided as the clicks are.
    pub(super) fn parts(&self, hour: u32, dimension: Dimension, count: u64) -> [u64; 3] {
        let in_slot = |slot| match dimension {
            Dimension::Visitors => count.saturating_mul(self.clicks(slot)).div_ceil(self.clicks(hour).max(1)),
            _ => self.position(slot, dimension).map_or(0, |at| self.counters[at].1),
        };

        let second = in_slot(hour + HOURS).min(count);
        let third = in_slot(hour + 2 * HOURS).min(count - second);
        [count - second - third, second, third]
    }

    /// Without bots.
    fn clicks(&self, slot: u32) -> u64 {
        let [start, end] = [Dimension::Country([0, 0]), Dimension::Referrer(0)]
            .map(|first| self.position(slot, first).unwrap_or_else(|at| at));
        self.counters[start..end].iter().map(|(_, count)| count).sum()
    }

    /// Counts clicks of this day. `sketch` has the day's earlier visitors.
    pub(super) fn add(
        &mut self,
        clicks: impl Iterator<Item = (Observation, Click<'a>)>,
        sketch: &mut Sketch,
    ) -> Added {
        let mut added = Added::default();
        let mut last_hour = None;
        let mut weights = self.weights();

        for (visitor, click) in clicks {
            let hour = click.hour % HOURS;
            self.count(&click, Dimension::Agent(click.agent));
            if click.agent.is_bot() {
                added.bots += 1;
                continue;
            }
            if let Some(last) = last_hour.replace(hour).filter(|last| *last != hour) {
                self.count_new_visitors(last, sketch);
            }
            added.clicks += 1;
            sketch.insert(visitor);
            self.count(&click, Dimension::Country(click.country));
            let referrer = self.referrer(click.referrer, &mut weights);
            weights[usize::from(referrer)] += 1;
            self.count(&click, Dimension::Referrer(referrer));
        }
        last_hour.into_iter().for_each(|hour| self.count_new_visitors(hour, sketch));

        self.counters.retain(|(key, count)| *count > 0 || Dimension::of(*key) == Dimension::Visitors);
        added
    }

    fn count(&mut self, click: &Click<'_>, dimension: Dimension) {
        let hour = click.hour % HOURS;
        *self.counter(hour, dimension) += 1;
        if click.part > 0 {
            *self.counter(hour + u32::from(click.part) * HOURS, dimension) += 1;
        }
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

    fn position(&self, slot: u32, dimension: Dimension) -> Result<usize, usize> {
        self.counters.binary_search_by_key(&dimension.key(slot), |(key, _)| *key)
    }

    fn counter(&mut self, slot: u32, dimension: Dimension) -> &mut u64 {
        let at = self.position(slot, dimension).unwrap_or_else(|at| {
            self.counters.insert(at, (dimension.key(slot), 0));
            at
        });
        &mut self.counters[at].1
    }

    /// For each referrer, the most clicks that it can have had.
    fn weights(&self) -> Vec<u64> {
        let mut weights = vec![0; self.referrers.len()];
        for (_, dimension, count) in
            self.slots().filter(|(slot, ..)| *slot < HOURS || *slot == INHERITED_SLOT)
        {
            if let Dimension::Referrer(at) = dimension
                && let Some(weight) = weights.get_mut(usize::from(at))
            {
                *weight += count;
            }
        }
        weights
    }

    /// Space-Saving (Metwally et al., 2005): a new referrer replaces the lightest one and inherits its weight, so one
    /// with over a hundredth of the clicks ends up named, in whatever order they come.
    fn referrer(&mut self, host: &'a [u8], weights: &mut Vec<u64>) -> u16 {
        // Not `==` alone, which calls `memcmp` even for the empty host of most clicks.
        let is_same = |known: &&[u8]| known.len() == host.len() && (host.is_empty() || *known == host);
        if let Some(at) = self.referrers.iter().position(is_same) {
            return at as u16;
        }

        let is_named = |host: &[u8]| !host.is_empty() && host != OTHER.as_bytes();
        let named = (0..self.referrers.len()).filter(|at| is_named(self.referrers[*at]));
        let needs_room = is_named(host) && named.clone().count() >= REFERRERS_MAX;
        let Some(lightest) = named.min_by_key(|at| weights[*at]).filter(|_| needs_room) else {
            self.referrers.push(host);
            weights.push(0);
            return self.referrers.len() as u16 - 1;
        };

        let replaced = Dimension::Referrer(lightest as u16);
        let other = Dimension::Referrer(self.referrer(OTHER.as_bytes(), weights));
        for slot in 0..INHERITED_SLOT {
            if let Ok(at) = self.position(slot, replaced) {
                let count = std::mem::take(&mut self.counters[at].1);
                *self.counter(slot, other) += count;
            }
        }
        *self.counter(INHERITED_SLOT, replaced) = weights[lightest];
        self.referrers[lightest] = host;
        lightest as u16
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
    pub(super) fn decode(bytes: &'a [u8]) -> Option<Day<'a>> {
        Day::decode_slots(bytes, u32::MAX)
    }

    /// Faster, for a reader that does not need [`Day::parts`].
    pub(super) fn decode_hours(bytes: &'a [u8]) -> Option<Day<'a>> {
        Day::decode_slots(bytes, HOURS)
    }

    fn decode_slots(mut bytes: &'a [u8], slots: u32) -> Option<Day<'a>> {
        let mut day = Day { referrers: Vec::new(), counters: Vec::with_capacity(bytes.len() / 2) };
        for _ in 0..varint::take_wrapping(&mut bytes)? {
            let len = varint::take_wrapping(&mut bytes)?;
            day.referrers.push(bytes.split_off(..usize::try_from(len).ok()?)?);
        }
        let mut key = 0_u32;
        while !bytes.is_empty() {
            key = key.checked_add(varint::take_wrapping(&mut bytes)?.try_into().ok()?)?;
            if key >> SLOT_SHIFT >= slots {
                break;
            }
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
            Click { hour, part: 1, agent: Agent(1), country: *b"DE", link: b"abc", referrer },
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
    fn main_referrer_is_named_although_it_comes_late_and_between_new_ones() {
        let hosts: Vec<String> = (0..400).map(|n| format!("r{n}.example")).collect();
        let early = hosts[..100].iter().flat_map(|host| [host.as_str(); 3]);
        let late = hosts[100..].iter().flat_map(|host| ["main.example", host.as_str()]);

        let mut stored = Day::default().encode();
        for host in early.chain(late) {
            let mut day = Day::decode(&stored).unwrap();
            day.add([click(5, 1, host.as_bytes())].into_iter(), &mut Sketch::default());
            stored = day.encode();
        }

        let day = Day::decode(&stored).unwrap();
        let main = day.referrers.iter().position(|host| *host == b"main.example").unwrap();
        assert!(day.counters().any(|counter| counter == (5, Dimension::Referrer(main as u16), 300)));

        let referrers =
            day.counters().filter(|(_, dimension, _)| matches!(dimension, Dimension::Referrer(_)));
        assert_eq!(
            referrers.map(|(hour, dimension, count)| day.parts(hour, dimension, count)[1]).sum::<u64>(),
            900
        );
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

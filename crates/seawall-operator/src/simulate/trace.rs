//! A request rate over time: generated, or read from a file.

use std::f64::consts::TAU;
use std::time::Duration;

use seawall_policy::{Rng, Wall, duration};
use serde::Serialize;

use super::TICK;

const DAY: usize = 86_400 / TICK;
/// Five minutes: the window in which jumps and silences are judged.
pub(super) const WINDOW: usize = 300 / TICK;
/// Real traffic rarely changes by this factor within five minutes; a broken collector does.
const JUMP_FACTOR: f64 = 5.0;
/// Below this many requests in a window, chance explains a jump or a silence.
pub(super) const REQUESTS_MIN: f64 = 100.0;

#[derive(Debug, Clone, PartialEq)]
pub struct Trace {
    /// How the input was understood, such as "one row per request".
    pub description: String,
    /// `None` if the times are offsets and not dates.
    pub(super) start: Option<Wall>,
    /// Requests per second in each tick; `None` in a gap.
    pub(super) rates: Vec<Option<f64>>,
}

/// A period without data. Times are seconds from the start.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Gap {
    pub at: u64,
    pub seconds: u64,
}

/// A change of the rate that suggests an error in the trace.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub struct Jump {
    pub at: u64,
    pub from: f64,
    pub to: f64,
}

impl Trace {
    /// A week from Monday: days that peak at 15:00 at about 400 requests/s, quieter weekends, noise, and on
    /// Thursday morning a crowd that arrives within two minutes and triples the load.
    pub fn example() -> Trace {
        let (mut rng, mut drift) = (Rng::new(1), 0.0);
        let rate = |tick: usize| {
            let day = tick as f64 / DAY as f64;
            let daily = (1.0 - (TAU * (day - 3.0 / 24.0)).cos()) / 2.0;
            let weekly = if day >= 5.125 { 0.6 } else { 1.0 };
            let minutes = (day - 3.0 - 9.0 / 24.0) * 1_440.0;
            let crowd =
                1.0 + 2.0 * (minutes / 2.0).clamp(0.0, 1.0) * (-(minutes - 20.0).max(0.0) / 15.0).exp();
            drift = 0.99 * drift + 0.02 * (rng.unit() - 0.5);
            Some((60.0 + 340.0 * daily * weekly) * crowd * (1.0 + drift))
        };
        let rates = (0..7 * DAY).map(rate).collect();
        Trace { description: "a generated week with a flash crowd".to_owned(), start: None, rates }
    }

    pub fn multiply(&mut self, factor: f64) {
        self.rates.iter_mut().flatten().for_each(|rate| *rate *= factor);
    }

    pub fn seconds(&self) -> u64 {
        (self.rates.len() * TICK) as u64
    }

    pub fn peak(&self) -> f64 {
        self.rates.iter().flatten().copied().fold(0.0, f64::max)
    }

    /// The mean rate, without the gaps.
    pub fn mean(&self) -> f64 {
        mean(&self.rates).unwrap_or(0.0)
    }

    pub fn gaps(&self) -> Vec<Gap> {
        let (mut gaps, mut at) = (Vec::new(), 0);
        for run in self.rates.chunk_by(|a, b| a.is_some() == b.is_some()) {
            let seconds = (run.len() * TICK) as u64;
            gaps.extend(run[0].is_none().then_some(Gap { at, seconds }));
            at += seconds;
        }
        gaps
    }

    pub fn jumps(&self) -> Vec<Jump> {
        let means: Vec<_> = self.rates.as_chunks::<WINDOW>().0.iter().map(|window| mean(window)).collect();
        let mut jumps: Vec<Jump> = Vec::new();
        for (index, from) in means.iter().enumerate() {
            // A jump in the middle of a window shows fully only in the one after it.
            let jump = (index + 1..means.len().min(index + 3)).find_map(|next| {
                let (from, to) = ((*from)?, means[next]?);
                let (low, high) = (from.min(to), from.max(to));
                let is_jump = high >= low * JUMP_FACTOR && high * (WINDOW * TICK) as f64 >= REQUESTS_MIN;
                is_jump.then_some(Jump { at: (next * WINDOW * TICK) as u64, from, to })
            });
            let is_new = |jump: &Jump| {
                let is_same = |last: &Jump| (last.to > last.from) == (jump.to > jump.from);
                !jumps.last().is_some_and(|last| is_same(last) && jump.at <= last.at + (WINDOW * TICK) as u64)
            };
            jumps.extend(jump.filter(is_new));
        }
        jumps
    }

    /// A line for the gaps and one for the jumps, if there are any, each followed by the `listed` largest.
    pub fn warnings(&self, listed: usize) -> Vec<String> {
        let (mut gaps, mut jumps, mut lines) = (self.gaps(), self.jumps(), Vec::new());
        gaps.sort_by_key(|gap| std::cmp::Reverse(gap.seconds));
        jumps.sort_by(|a, b| (b.to - b.from).abs().total_cmp(&(a.to - a.from).abs()));
        if !gaps.is_empty() {
            let total = Trace::length(gaps.iter().map(|gap| gap.seconds).sum());
            lines.push(format!("gaps: {}, {total} in all; the policies have no metrics then", gaps.len()));
        }
        lines.extend(
            gaps.iter()
                .take(listed)
                .map(|gap| format!("  {}: {}", self.time(gap.at), Trace::length(gap.seconds))),
        );
        if !jumps.is_empty() {
            let fix = "they count as real load, so leave cells empty where data is missing";
            lines.push(format!("jumps of {JUMP_FACTOR} times or more: {}; {fix}", jumps.len()));
        }
        let jump =
            |Jump { at, from, to }: &Jump| format!("  {}: from {from:.1}/s to {to:.1}/s", self.time(*at));
        lines.extend(jumps.iter().take(listed).map(jump));
        lines
    }

    /// A date such as `2026-11-20 14:03` in UTC, or an offset such as `3d 4h`.
    pub(super) fn time(&self, second: u64) -> String {
        match self.start {
            Some(Wall(start)) => {
                Wall(start + second as i64 * 1_000).to_string().replace('T', " ").chars().take(16).collect()
            }
            None => Trace::length(second),
        }
    }

    /// A number of seconds as `3d`, `3d 4h5m` or `45s`.
    pub fn length(seconds: u64) -> String {
        let rest = duration::format(Duration::from_secs(seconds % 86_400));
        match (seconds / 86_400, seconds % 86_400) {
            (0, _) => rest,
            (days, 0) => format!("{days}d"),
            (days, _) => format!("{days}d {rest}"),
        }
    }
}

pub(super) fn mean(rates: &[Option<f64>]) -> Option<f64> {
    let (sum, count) =
        rates.iter().flatten().fold((0.0, 0.0), |(sum, count), rate| (sum + rate, count + 1.0));
    (count > 0.0).then(|| sum / count)
}

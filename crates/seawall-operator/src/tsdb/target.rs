//! The series of one scraped process.

use std::collections::{BTreeMap, HashMap};

use super::encoding::{Decoder, Encoder};
use super::exposition;
use super::labels::{Labels, NAME};
use super::series::{Series, View};
use super::timeline::{self, Scrape};

/// A series as written, with its name and all labels.
const SERIES_TEXT_BYTES_MAX: usize = 1024;
/// So that one process cannot crowd out the others. A balancer with 2,000 backends has about 13,000.
const SERIES_MAX: usize = 20_000;

#[derive(Default)]
pub(super) struct Target {
    timeline: Vec<Scrape>,
    series: Vec<Series>,
    by_labels: BTreeMap<Labels, usize>,
    /// Saves parsing the labels of a known series.
    by_text: HashMap<Box<str>, usize>,
    /// Series of the last scrape that a limit kept out.
    pub dropped: usize,
    /// Whether the last response was malformed, so that only the first is logged.
    pub is_malformed: bool,
}

impl Target {
    pub(super) fn len(&self) -> usize {
        self.series.len()
    }

    pub(super) fn last_scrape(&self) -> Option<i64> {
        self.timeline.last().map(|scrape| scrape.at)
    }

    /// The series' index. A new one is added if there is `room`.
    pub(super) fn index(&mut self, labels: Labels, room: &mut usize) -> Option<usize> {
        if let Some(index) = self.by_labels.get(&labels) {
            return Some(*index);
        }
        if *room == 0 || self.series.len() >= SERIES_MAX {
            self.dropped += 1;
            return None;
        }
        *room -= 1;
        self.by_labels.insert(labels.clone(), self.series.len());
        self.series.push(Series::new(labels));
        Some(self.series.len() - 1)
    }

    /// The index and value of each series in `text`.
    pub(super) fn parse(
        &mut self,
        own: &Labels,
        text: &str,
        room: &mut usize,
    ) -> Result<Vec<(usize, f64)>, String> {
        let mut values = Vec::with_capacity(self.series.len());
        for (number, line) in text.lines().enumerate() {
            let malformed = |reason| format!("line {}: {reason}", number + 1);
            let Some((series, value)) = exposition::split(line).map_err(malformed)? else { continue };
            if let Some(index) = self.by_text.get(series) {
                values.push((*index, value));
            } else if series.len() > SERIES_TEXT_BYTES_MAX {
                self.dropped += 1;
            } else if let Some(index) = self.index(exposition::labels(series, own).map_err(malformed)?, room)
            {
                // A series can be written in many ways.
                if self.by_text.len() < self.series.len() {
                    self.by_text.insert(series.into(), index);
                }
                values.push((index, value));
            }
        }
        Ok(values)
    }

    /// Adds a scrape. Series that it lacks become stale. Of two values for a series, the first counts.
    pub(super) fn commit(&mut self, at: i64, values: &[(usize, f64)]) {
        self.timeline.push(Scrape { at, weight: 1 });
        for (index, value) in values {
            let series = &mut self.series[*index];
            if std::mem::replace(&mut series.seen, at) != at {
                series.push(at, Some(*value));
            }
        }
        for series in self.series.iter_mut().filter(|series| series.seen != at) {
            series.push(at, None);
        }
    }

    /// Thins out old samples, and removes the series last seen before `horizon`.
    pub(super) fn compact(&mut self, now: i64, coarseness: u32, horizon: i64) {
        timeline::thin(&mut self.timeline, now, coarseness);
        self.series.retain(|series| series.seen >= horizon);
        if self.series.len() != self.by_labels.len() {
            self.by_text = HashMap::new();
            self.by_labels.clear();
            for (index, series) in self.series.iter().enumerate() {
                self.by_labels.insert(series.labels.clone(), index);
            }
        }
        for series in &mut self.series {
            series.thin(&self.timeline);
        }
    }

    /// Ends all series just after the last scrape.
    pub(super) fn mark_stale(&mut self) {
        let Some(last) = self.last_scrape() else { return };
        if self.series.iter().any(|series| series.seen == last) {
            self.commit(last + 1, &[]);
        }
    }

    /// Makes every sample older by `millis`.
    pub(super) fn move_back(&mut self, millis: i64) {
        self.timeline.iter_mut().for_each(|scrape| scrape.at -= millis);
        self.series.iter_mut().for_each(|series| series.move_back(millis));
    }

    pub(super) fn encode(&self, encoder: &mut Encoder) {
        encoder.points(self.timeline.iter().map(|scrape| (scrape.at, f64::from(scrape.weight))));
        encoder.number(self.series.len() as u64);
        self.series.iter().for_each(|series| series.encode(encoder));
    }

    /// Leaves out the series for which there is no `room`.
    pub(super) fn decode(decoder: &mut Decoder<'_>, room: &mut usize) -> Option<Target> {
        let timeline = decoder.points(|at, weight| Scrape { at, weight: weight as u32 })?;
        let mut target = Target { timeline, ..Target::default() };
        for _ in 0..decoder.number()? {
            let series = Series::decode(decoder)?;
            if let Some(index) = target.index(series.labels.clone(), room) {
                target.series[index] = series;
            }
        }
        Some(target)
    }

    pub(super) fn bytes(&self) -> usize {
        self.series.iter().map(Series::bytes).sum::<usize>() + self.timeline.capacity() * size_of::<Scrape>()
    }

    /// Visits the series of the metric `name`, or all of them.
    pub(super) fn visit<'a>(&'a self, name: Option<&str>, visit: &mut dyn FnMut(View<'a>)) {
        let first = Labels::new(name.map(|name| (NAME, name)));
        let matching =
            self.by_labels.range(first..).take_while(|(labels, _)| name.is_none() || labels.name() == name);
        for (_, index) in matching {
            visit(View { series: &self.series[*index], timeline: &self.timeline });
        }
    }
}

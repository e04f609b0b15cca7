//! Reads totals, and adds a link's days up to its statistics.

use std::collections::HashMap;

use futures_util::future::join_all;
use seawall_store::limits::READERS_REMOTE;
use seawall_store::{Sql, Value};

use super::agent::Agent;
use super::click::PART_MINUTES;
use super::day::{Day, Dimension, REFERRERS_MAX};
use super::period::Period;
use super::referrer::OTHER;
use super::schema::link_hk;
use super::store::{StoreError, Tables};
use super::{Count, Point, Stats};

/// The number of links in [`TOTALS`].
const TOTALS_LINKS: usize = 16;
/// Days per read, which keeps the largest within the store's limit on results.
pub(super) const PAGE_DAYS: usize = 48;
/// Referrers that a sum over many links tells apart.
const SUMMED_REFERRERS_MAX: usize = 50_000;

const TOTALS: Sql = Sql {
    name: "read the totals of some links",
    text: "SELECT link, clicks FROM analytics_totals
           WHERE hk = $1 AND link = $2 OR hk = $3 AND link = $4 OR hk = $5 AND link = $6 OR hk = $7 AND link = $8
           OR hk = $9 AND link = $10 OR hk = $11 AND link = $12 OR hk = $13 AND link = $14 OR hk = $15 AND link = $16
           OR hk = $17 AND link = $18 OR hk = $19 AND link = $20 OR hk = $21 AND link = $22 OR hk = $23 AND link = $24
           OR hk = $25 AND link = $26 OR hk = $27 AND link = $28 OR hk = $29 AND link = $30 OR hk = $31 AND link = $32",
};
const DAYS: Sql = Sql {
    name: "read a link's days",
    text: "SELECT day, counters FROM analytics_days WHERE hk = $1 AND link = $2 AND day >= $3 AND day <= $4
           ORDER BY day LIMIT $5",
};

/// Each link's lifetime clicks; `None` if it has no statistics.
pub(super) async fn totals(tables: &Tables, links: &[String]) -> Result<Vec<Option<u64>>, StoreError> {
    let mut keys: Vec<(i64, &str)> = links.iter().map(|link| (link_hk(link), link.as_str())).collect();
    keys.sort_unstable();
    let mut found = HashMap::new();
    let by_shard = keys.chunk_by(|a, b| tables.set.index_of(a.0) == tables.set.index_of(b.0));
    let reads: Vec<_> = by_shard.flat_map(|keys| keys.chunks(TOTALS_LINKS)).collect();

    // One at a time, the reads for a full page would time out on a database that is 10 ms away.
    for round in reads.chunks(READERS_REMOTE) {
        let mut running = Vec::new();
        for keys in round {
            let mut args: Vec<Value> =
                keys.iter().flat_map(|(hk, link)| [(*hk).into(), (*link).into()]).collect();
            args.resize(2 * TOTALS_LINKS, Value::Null);
            running.push(tables.read(keys[0].0, &TOTALS, args));
        }

        for rows in join_all(running).await {
            for row in rows? {
                found.insert(row.text(0)?.to_owned(), row.int(1)?.cast_unsigned());
            }
        }
    }
    Ok(links.iter().map(|link| found.get(link).copied()).collect())
}

pub(super) async fn stats(tables: &Tables, link: &str, period: &Period) -> Result<Stats, StoreError> {
    let (hk, (first_day, last_day)) = (link_hk(link), period.days());
    let (mut sums, mut next) = (Sums::new(period), Some(first_day));
    let needs_parts = period.divides_hours();
    while let Some(from) = next {
        let args = vec![hk.into(), link.into(), from.into(), last_day.into(), (PAGE_DAYS as i64).into()];
        let rows = tables.read(hk, &DAYS, args).await?;
        for row in &rows {
            let damaged = || StoreError::Failed(format!("the statistics of {link} are damaged"));
            let bytes = row.blob(1)?;
            let day = if needs_parts { Day::decode(bytes) } else { Day::decode_hours(bytes) };
            sums.add(row.int(0)?, &day.ok_or_else(damaged)?);
        }
        next = rows.get(PAGE_DAYS - 1).map(|row| row.int(0)).transpose()?.map(|day| day + 1);
    }
    // Read last, so that it is never less than the period's clicks.
    let total_clicks = totals(tables, &[link.to_owned()]).await?[0].unwrap_or(0);
    Ok(Stats { total_clicks, ..sums.finish() })
}

pub(crate) struct Sums<'a> {
    pub(super) period: &'a Period,
    series: Vec<Point>,
    /// Indexed by their 16-bit codes: a busy link's year has a million counters, too many to hash.
    agents: Vec<u64>,
    countries: Vec<u64>,
    referrers: HashMap<Vec<u8>, u64>,
}

impl<'a> Sums<'a> {
    pub(crate) fn new(period: &'a Period) -> Sums<'a> {
        let point = |bounds: &[_]| Point { start: period.format(bounds[0]), ..Point::default() };
        let series = period.bounds.windows(2).map(point).collect();
        Sums {
            period,
            series,
            agents: vec![0; 1 << 16],
            countries: vec![0; 1 << 16],
            referrers: HashMap::new(),
        }
    }

    /// Returns the day's clicks within the period.
    pub(super) fn add(&mut self, date: i64, day: &Day<'_>) -> u64 {
        // Looked up on demand, because most links have clicks in few hours of a day.
        let mut points: [Option<[Option<usize>; 3]>; 24] = [None; 24];
        let period = self.period;
        let points_of = |hour: u32| {
            let start = (date * 24 + i64::from(hour)) * 3600;
            PART_MINUTES.map(|minute| period.index_of(start + minute * 60))
        };

        let mut referrers = vec![0_u64; day.referrers.len()];
        let mut add = |point: Option<usize>, dimension: Dimension, count: u64| {
            let Some(point) = point else { return };
            let point = &mut self.series[point];
            match dimension {
                Dimension::Visitors => point.visitors += count,
                Dimension::Agent(agent) => {
                    self.agents[usize::from(agent.0)] += count;
                    *(if agent.is_bot() { &mut point.bots } else { &mut point.clicks }) += count;
                }
                Dimension::Country(code) => self.countries[usize::from(u16::from_be_bytes(code))] += count,
                Dimension::Referrer(at) => {
                    referrers.get_mut(usize::from(at)).into_iter().for_each(|sum| *sum += count)
                }
            }
        };

        for (hour, dimension, count) in day.counters() {
            let points = *points[hour as usize].get_or_insert_with(|| points_of(hour));
            if points[0] == points[2] {
                add(points[0], dimension, count);
                continue;
            }
            for (point, count) in points.into_iter().zip(day.parts(hour, dimension, count)) {
                add(point, dimension, count);
            }
        }

        let clicks: u64 = referrers.iter().sum();
        for (host, count) in day.referrers.iter().zip(referrers).filter(|(_, count)| *count > 0) {
            *self.referrers.entry(host.to_vec()).or_default() += count;
        }
        clicks
    }

    /// If there are too many referrers, counts the smaller half as [`OTHER`].
    pub(super) fn bound_referrers(&mut self) {
        if self.referrers.len() <= SUMMED_REFERRERS_MAX {
            return;
        }

        let mut all: Vec<_> = self.referrers.drain().collect();
        all.sort_unstable_by_key(|(_, count)| *count);
        let rest: u64 = all.drain(..SUMMED_REFERRERS_MAX / 2).map(|(_, count)| count).sum();
        self.referrers.extend(all);
        *self.referrers.entry(OTHER.as_bytes().to_vec()).or_default() += rest;
    }

    /// Visitors are told apart within a day of UTC, so one who returns after local midnight is not counted again. A
    /// local day with a click has had one nevertheless.
    fn count_returning_visitors(&mut self) {
        for day in self.series.chunk_by_mut(|a, b| a.start.split('T').next() == b.start.split('T').next()) {
            if day.iter().all(|point| point.visitors == 0)
                && let Some(first) = day.iter_mut().find(|point| point.clicks > 0)
            {
                first.visitors = 1;
            }
        }
    }

    pub(crate) fn finish(mut self) -> Stats {
        self.count_returning_visitors();

        let used =
            |sums: Vec<u64>| (0..=u16::MAX).zip(sums).filter(|(_, count)| *count > 0).collect::<Vec<_>>();
        let agents = used(self.agents);
        let by_agent = |is_bot: bool, name: fn(Agent) -> &'static str| {
            let agents = agents.iter().filter(|(agent, _)| Agent(*agent).is_bot() == is_bot);
            ranked(&mut agents.map(|(agent, count)| (name(Agent(*agent)).to_owned(), *count)))
        };
        let text = |bytes: &[u8], none: &str| match bytes {
            [] | [0, 0] => none.to_owned(),
            bytes => String::from_utf8_lossy(bytes).into_owned(),
        };
        let mut countries =
            used(self.countries).into_iter().map(|(code, n)| (text(&code.to_be_bytes(), "unknown"), n));
        let referrers =
            ranked(&mut self.referrers.iter().map(|(host, count)| (text(host, "direct"), *count)));
        let mut referrers = referrers.into_iter().enumerate().map(|(rank, Count { name, clicks })| {
            (if rank < REFERRERS_MAX { name } else { OTHER.to_owned() }, clicks)
        });
        let sum = |field: fn(&Point) -> u64| self.series.iter().map(field).sum();
        let bounds = &self.period.bounds;
        Stats {
            from: self.period.format(bounds[0]),
            to: self.period.format(bounds[bounds.len() - 1]),
            interval: self.period.interval,
            total_clicks: 0,
            clicks: sum(|point| point.clicks),
            visitors: sum(|point| point.visitors),
            bots: sum(|point| point.bots),
            referrers: ranked(&mut referrers),
            countries: ranked(&mut countries),
            devices: by_agent(false, Agent::form_factor),
            systems: by_agent(false, Agent::system),
            browsers: by_agent(false, Agent::browser),
            bot_names: by_agent(true, Agent::bot_name),
            series: self.series,
        }
    }
}

/// Adds up the counts of each name, and puts the highest first.
fn ranked(counts: &mut dyn Iterator<Item = (String, u64)>) -> Vec<Count> {
    let mut sums = HashMap::<String, u64>::new();
    counts.for_each(|(name, count)| *sums.entry(name).or_default() += count);
    let mut ranked: Vec<Count> = sums.into_iter().map(|(name, clicks)| Count { name, clicks }).collect();
    ranked.sort_unstable_by(|a, b| b.clicks.cmp(&a.clicks).then_with(|| a.name.cmp(&b.name)));
    ranked
}

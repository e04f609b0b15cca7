//! The statistics on a link's page and in the overview, and their download.

use askama::Template;
use axum::response::{IntoResponse, Response};
use http::header::{CACHE_CONTROL, CONTENT_DISPOSITION, CONTENT_TYPE};
use jiff::ToSpan;
use jiff::civil::{Date, DateTime};
use seawall_net::page::{Thousands, chart, sentence};
use seawall_net::problem::Problem;

use super::view::{self, InPath};
use super::zone::Zone;
use super::{Page, PageError};
use crate::analytics::{Count, Interval, Point, Stats, StatsError, StatsQuery};
use crate::link::LinkId;

/// Each period's name in a query, its label, and its days up to and including today.
const PERIODS: [(&str, &str, i32); 5] = [
    ("today", "Today", 1),
    ("7d", "7 days", 7),
    ("30d", "30 days", 30),
    ("90d", "90 days", 90),
    ("1y", "Year", 365),
];
const PERIOD_DEFAULT: &str = "30d";
/// Periods of up to this many days are shown by hour.
const HOURLY_DAYS_MAX: i32 = 3;
/// Rows of a ranking. The download has all.
const RANKS_MAX: usize = 8;

#[derive(Template)]
#[template(path = "stats.html")]
pub(super) struct StatsSection {
    path: String,
    /// The overview's other parameters, which a change of the period keeps.
    pub(super) parameters: Vec<(&'static str, String)>,
    is_one_link: bool,
    /// Empty if the user chose dates.
    period: String,
    from: String,
    to: String,
    zone: String,
    /// The rest of the page works without them.
    pub(super) stats: Result<Stats, String>,
}

/// Clicks by referrer, country and so on.
#[derive(Template)]
#[template(path = "breakdown.html")]
pub(super) struct Breakdown {
    rankings: Vec<Ranking>,
}

struct Ranking {
    id: &'static str,
    title: &'static str,
    chart: String,
}

impl StatsSection {
    pub(super) async fn read(page: &Page, id: &LinkId, zone: &Zone) -> StatsSection {
        let section = StatsSection::new(page, view::path(id), zone);
        let stats = read(page, id, &section.from, &section.to, zone).await;
        StatsSection {
            is_one_link: true,
            stats: stats.map_err(|error| sentence(&error.to_string())),
            ..section
        }
    }

    /// With the period that the user chose, and no clicks yet.
    pub(super) fn new(page: &Page, path: String, zone: &Zone) -> StatsSection {
        let (mut from, mut to) = (page.query.text("from").to_owned(), page.query.text("to").to_owned());
        let has_dates = !from.is_empty() || !to.is_empty();
        let period = if has_dates { "" } else { page.query.filled("period").unwrap_or(PERIOD_DEFAULT) };
        if let Some((.., days)) = PERIODS.iter().find(|(name, ..)| *name == period) {
            let today = zone.day(page.service.clock.wall().0);
            (from, to) = (today.saturating_sub((days - 1).days()).to_string(), today.to_string());
        }

        StatsSection {
            path,
            parameters: Vec::new(),
            is_one_link: false,
            period: period.to_owned(),
            from,
            to,
            zone: zone.name.clone(),
            stats: Ok(Stats::default()),
        }
    }

    pub(super) fn query(&self, zone: &Zone) -> Result<StatsQuery, StatsError> {
        query(&self.from, &self.to, zone)
    }

    pub(super) fn breakdown(&self) -> Breakdown {
        Breakdown { rankings: self.stats.as_ref().map(rankings).unwrap_or_default() }
    }

    fn period_path(&self, period: &str) -> String {
        let mut parameters = vec![("period", period)];
        parameters.extend(self.parameters.iter().map(|(name, value)| (*name, value.as_str())));
        view::with_query(&self.path, &parameters)
    }

    fn download_path(&self) -> String {
        view::with_query(&format!("{}/stats.csv", self.path), &[("from", &self.from), ("to", &self.to)])
    }
}

pub(super) async fn download(page: Page, zone: Zone, InPath(id): InPath) -> Result<Response, PageError> {
    page.service.get(&id, &page.caller).await?;
    let stats = read(&page, &id, page.query.text("from"), page.query.text("to"), &zone).await;
    let csv = stats.map_err(Problem::from)?.to_csv();
    let attachment = format!("attachment; filename=\"{}-stats.csv\"", id.code.file_stem());
    let headers = [
        (CONTENT_TYPE, "text/csv; charset=utf-8"),
        (CONTENT_DISPOSITION, &attachment),
        (CACHE_CONTROL, "no-store"),
    ];
    Ok((headers, csv).into_response())
}

async fn read(page: &Page, id: &LinkId, from: &str, to: &str, zone: &Zone) -> Result<Stats, StatsError> {
    page.service.analytics.stats(id, &query(from, to, zone)?, &page.caller).await
}

fn query(from: &str, to: &str, zone: &Zone) -> Result<StatsQuery, StatsError> {
    let dates = from.parse::<Date>().ok().zip(to.parse::<Date>().ok()).filter(|(from, to)| from <= to);
    let (from, to) =
        dates.ok_or_else(|| StatsError::BadQuery("choose two dates, the earlier one first".to_owned()))?;
    Ok(StatsQuery {
        from: Some(from.to_string()),
        to: Some(to.to_string()),
        interval: if (to - from).get_days() < HOURLY_DAYS_MAX { Interval::Hour } else { Interval::Day },
        time_zone: Some(zone.name.clone()).filter(|name| name != "UTC"),
    })
}

/// The titles and charts of clicks and visitors over time.
fn series(stats: &Stats) -> [(String, String); 2] {
    let (unit, format) = match stats.interval {
        Interval::Hour => ("hour", "%-d %b, %H:%M"),
        Interval::Day if stats.from.get(..4) == stats.to.get(..4) => ("day", "%-d %b"),
        Interval::Day => ("day", "%-d %b %Y"),
    };
    let label = |point: &Point| match point.start.trim_end_matches('Z').parse::<DateTime>() {
        Ok(local) => local.strftime(format).to_string(),
        Err(_) => point.start.clone(),
    };
    let draw = |name: &str, value: fn(&Point) -> u64| {
        let points: Vec<_> = stats.series.iter().map(|point| (label(point), value(point))).collect();
        (format!("{name} per {unit}"), chart::time_series(name, &points))
    };
    [draw("Clicks", |point| point.clicks), draw("Visitors", |point| point.visitors)]
}

fn rankings(stats: &Stats) -> Vec<Ranking> {
    let lists = [
        ("referrers", "Referrers", &stats.referrers, stats.clicks),
        ("countries", "Countries", &stats.countries, stats.clicks),
        ("devices", "Devices", &stats.devices, stats.clicks),
        ("systems", "Operating systems", &stats.systems, stats.clicks),
        ("browsers", "Browsers", &stats.browsers, stats.clicks),
        ("bot-names", "Bots", &stats.bot_names, stats.bots),
    ];
    let filled = lists.into_iter().filter(|(.., total)| *total > 0);
    let ranking = |(id, title, counts, total): (_, _, &Vec<Count>, _)| Ranking {
        id,
        title,
        chart: chart::ranked_bars(title, &rows(counts), total),
    };
    filled.map(ranking).collect()
}

/// The highest counts, and one row for the rest.
fn rows(counts: &[Count]) -> Vec<(String, u64)> {
    let label = |name: &str| match name {
        "direct" => "Direct, mail or QR code".to_owned(),
        "mobile" => "Phone".to_owned(),
        "desktop" | "tablet" | "unknown" => name[..1].to_uppercase() + &name[1..],
        name => name.to_owned(),
    };
    let named = counts.iter().filter(|count| count.name != "other").take(RANKS_MAX);
    let mut rows: Vec<_> = named.map(|count| (label(&count.name), count.clicks)).collect();
    let rest =
        counts.iter().map(|count| count.clicks).sum::<u64>() - rows.iter().map(|row| row.1).sum::<u64>();
    rows.extend((rest > 0).then(|| ("Other".to_owned(), rest)));
    rows
}

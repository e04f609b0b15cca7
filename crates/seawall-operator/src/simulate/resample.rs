//! Turns a file's rows into a rate for each tick, and tells missing data from zero load.

use seawall_input::{Error, ErrorKind, quote};
use seawall_policy::Wall;

use super::TICK;
use super::read::Column;
use super::trace::{REQUESTS_MIN, Trace, WINDOW};

const TICK_MS: i64 = TICK as i64 * 1_000;
/// The longest trace: 100 MB of ticks.
const DAYS_MAX: i64 = 366;
/// Times from 1990 on are dates; smaller ones are offsets.
const DATES_FROM_MS: i64 = 631_152_000_000;

pub(super) struct Row {
    pub(super) line: u64,
    pub(super) ms: i64,
    /// A rate or a count; NaN if missing.
    pub(super) value: f64,
}

pub(super) fn resample(
    mut rows: Vec<Row>,
    load: Option<&Column>,
    has_other_columns: bool,
) -> Result<Trace, Error> {
    let invalid = |message: &str| Error { line: None, kind: ErrorKind::Fatal, message: message.to_owned() };
    rows.sort_by_key(|row| row.ms);
    let spacings = || rows.windows(2).map(|pair| pair[1].ms - pair[0].ms);
    let mut sorted: Vec<i64> = spacings().filter(|spacing| *spacing > 0).collect();
    let Some(middle) = sorted.len().checked_sub(1).map(|last| last / 2) else {
        return Err(invalid("a trace needs at least two different times, below a header such as time,rate"));
    };
    let spacing = *sorted.select_nth_unstable(middle).1;
    let (first, last) = (&rows[0], &rows[rows.len() - 1]);
    if last.ms - first.ms > DAYS_MAX * 86_400_000 {
        let message =
            format!("more than {DAYS_MAX} days after line {}; correct the time or cut the trace", first.line);
        return Err(Error::fatal(last.line, message));
    }
    let every = seawall_policy::duration::format(std::time::Duration::from_millis(spacing.unsigned_abs()));
    let (description, rates) = match load {
        Some(Column::Rate(name)) => {
            if let Some(pair) = rows.windows(2).find(|pair| pair[0].ms == pair[1].ms) {
                let message = format!("the same time as line {}; sum the series into one", pair[0].line);
                return Err(Error::fatal(pair[1].line, message));
            }
            (
                format!("requests per second in {}, every {every}", quote(name)),
                from_samples(&rows, spacing, 1.0),
            )
        }
        Some(Column::Count(name)) => {
            rows.dedup_by(|next, row| (next.ms == row.ms).then(|| row.value += next.value).is_some());
            // Counts per second usually omit the seconds without requests.
            let rates = match spacing {
                ..=1_000 => from_requests(&rows),
                _ => from_samples(&rows, spacing, 1e3 / spacing as f64),
            };
            (format!("requests per {every} in {}", quote(name)), rates)
        }
        None if has_other_columns
            && rows.iter().all(|row| row.value == 1.0)
            && spacings().filter(|other| (other - spacing).abs() * 10 <= spacing).count() * 4
                > rows.len() * 3 - 4 =>
        {
            return Err(invalid(&format!(
                "the rows are about {every} apart, so they are samples and not requests, but no column is named rate or \
                 count; pass --rate-column or --count-column"
            )));
        }
        None => ("one row per request".to_owned(), from_requests(&rows)),
    };
    if rates.iter().all(Option::is_none) {
        return Err(invalid("every value is missing"));
    }
    Ok(Trace { description, start: (rows[0].ms >= DATES_FROM_MS).then_some(Wall(rows[0].ms)), rates })
}

/// Each sample lasts until the next, unless at least one is missing between them.
fn from_samples(rows: &[Row], spacing: i64, factor: f64) -> Vec<Option<f64>> {
    let start = rows[0].ms;
    let end = rows[rows.len() - 1].ms + spacing - start;
    // Per tick: the rates weighted by the milliseconds that they cover, and those milliseconds.
    let mut ticks = vec![(0.0, 0.0); ((end + TICK_MS - 1) / TICK_MS) as usize];
    for (index, row) in rows.iter().enumerate().filter(|(_, row)| !row.value.is_nan()) {
        let next = rows.get(index + 1).map(|next| next.ms).filter(|next| next - row.ms < spacing * 7 / 4 + 1);
        let (from, to) = (row.ms - start, next.unwrap_or(row.ms + spacing) - start);
        for tick in from / TICK_MS..=(to - 1) / TICK_MS {
            let covered = (to.min((tick + 1) * TICK_MS) - from.max(tick * TICK_MS)) as f64;
            let (sum, weight) = &mut ticks[tick as usize];
            (*sum, *weight) = (*sum + row.value * covered, *weight + covered);
        }
    }
    ticks.into_iter().map(|(sum, weight)| (weight > 0.0).then(|| factor * sum / weight)).collect()
}

/// Time without rows is zero load, unless it lasts five minutes and the traffic before it rules out chance.
fn from_requests(rows: &[Row]) -> Vec<Option<f64>> {
    let tick = |row: &Row| ((row.ms - rows[0].ms) / TICK_MS) as usize;
    let mut counts = vec![0.0; tick(&rows[rows.len() - 1]) + 1];
    rows.iter().for_each(|row| counts[tick(row)] += row.value);
    let mut rates = Vec::with_capacity(counts.len());
    for run in counts.chunk_by(|a, b| (*a == 0.0) == (*b == 0.0)) {
        // As long a period as the silence, but at most an hour.
        let before = &counts[rates.len().saturating_sub(run.len().min(12 * WINDOW))..rates.len()];
        let is_gap = run[0] == 0.0 && run.len() >= WINDOW && before.iter().sum::<f64>() >= REQUESTS_MIN;
        rates.extend(run.iter().map(|count| (!is_gap && !count.is_nan()).then(|| count / TICK as f64)));
    }
    rates
}

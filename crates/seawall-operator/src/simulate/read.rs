//! Reads a trace from a table or from JSON: a time in each row, and a rate, a count, or neither.

use seawall_input::layout::{Layout, Schema};
use seawall_input::values::{Conventions, Values, is_numeric};
use seawall_input::{Error, Header, PerHeader, Record, Source, normalize, quote};

use super::prometheus;
use super::resample::{Row, resample};
use super::trace::Trace;

/// Rows kept in memory, at 32 bytes each. Consecutive requests in the same second count as one.
const ROWS_MAX: usize = 10_000_000;
/// The highest rate or count.
pub(super) const VALUE_MAX: f64 = 1e12;

/// Normalized names; those of the time in order of precedence.
const TIME: &[&str] =
    &["time", "ts", "at", "timestamp", "datetime", "starttime", "date", "t", "seconds", "second"];
const RATE: &[&str] =
    &["rate", "rps", "qps", "requestrate", "requestspersecond", "requestss", "reqs", "value"];
const COUNT: &[&str] = &["count", "requests", "requestcount", "hits"];
/// What exports write for a missing sample.
const MISSING: &[&str] = &["nan", "null", "na", "n/a", "#n/a", "none", "undefined", "-", "–", "—"];

/// The column that holds the load.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Column {
    /// Requests per second.
    Rate(String),
    /// Requests from the row's time until the next row's.
    Count(String),
}

struct Columns {
    time: usize,
    /// The day, where `time` holds only the time of day.
    date: Option<usize>,
    /// `None` if each row is one request.
    load: Option<(usize, Column)>,
}

impl Columns {
    fn find(header: &Header, chosen: Option<&Column>) -> Result<Columns, Error> {
        let time =
            TIME.iter().find_map(|name| header.find_unique(&[name], "the time", "remove one").transpose());
        let time = time.ok_or_else(|| no_column(header.line, "time"))??;
        let load = match chosen {
            Some(column @ (Column::Rate(name) | Column::Count(name))) => {
                let index = header.find_unique(&[&normalize(name)], "the load", "remove one")?;
                Some((index.ok_or_else(|| no_column(header.line, &quote(name)))?, column.clone()))
            }
            None => {
                let fix = "pass --rate-column or --count-column";
                header.find_unique(&[RATE, COUNT].concat(), "the load", fix)?.map(|index| {
                    let kind = if RATE.contains(&header.keys[index].as_str()) {
                        Column::Rate
                    } else {
                        Column::Count
                    };
                    (index, kind(header.names[index].clone()))
                })
            }
        };
        Ok(Columns { time, date: header.find_all(&["date", "day"]).first().copied(), load })
    }
}

fn no_column(line: u64, name: &str) -> Error {
    Error::fatal(line, format!("no column is named {name}; begin with a header such as time,rate"))
}

/// Reads a trace. Without `column`, the load is found by its name.
pub fn read(source: &Source, conventions: &Conventions, column: Option<&Column>) -> Result<Trace, Error> {
    if let Some(rows) = prometheus::rows(source)? {
        return resample(rows, Some(column.unwrap_or(&Column::Rate("values".to_owned()))), false);
    }

    let chosen = column.map(|(Column::Rate(name) | Column::Count(name))| normalize(name));
    let is_column = |key: &str| {
        [TIME, RATE, COUNT].iter().any(|names| names.contains(&key)) || chosen.as_deref() == Some(key)
    };
    let schema = Schema { is_column: &is_column, is_value: is_numeric, allows_spaces: false };
    let layout = Layout::detect(source, &schema)?;
    if let Layout::Headerless(preamble) = &layout {
        return Err(no_column(preamble.first_line(), "time"));
    }
    let typed = |header: &Header| {
        let Columns { time, date, load } = Columns::find(header, column)?;
        Ok([Some(time), date, load.map(|(index, _)| index)].into_iter().flatten().collect())
    };
    let values = Values::infer(source, &layout, layout.records(source, &schema)?, conventions, &typed)?;
    source.begin_last_pass();
    let (mut records, mut headers) = (layout.records(source, &schema)?, PerHeader::new());
    let (mut rows, mut load, mut has_other_columns) = (Vec::<Row>::new(), None, false);
    while let Some(record) = records.next()? {
        let columns = headers.get(&record.header, |header| Columns::find(header, column))?;
        let (line, ms) = (record.line, time(&values, &record, columns)?);
        if rows.is_empty() {
            values.note_if_day_numbers(&[ms as f64 / 1e3]);
            load = columns.load.as_ref().map(|(_, column)| column.clone());
            has_other_columns = record.cells.len() > 1;
        }
        match (&columns.load, rows.last_mut()) {
            (Some(_), _) if load.is_none() => {
                return Err(Error::fatal(
                    line,
                    "the first record has no load; pass --rate-column or --count-column",
                ));
            }
            (Some((index, _)), _) => rows.push(Row { line, ms, value: value(&values, &record, *index)? }),
            (None, _) if load.is_some() => rows.push(Row { line, ms, value: f64::NAN }),
            (None, Some(last)) if last.ms / 1_000 == ms / 1_000 => last.value += 1.0,
            (None, _) => rows.push(Row { line, ms, value: 1.0 }),
        }
        if rows.len() > ROWS_MAX {
            return Err(Error::fatal(line, format!("more than {ROWS_MAX} rows; sum them per minute")));
        }
    }
    resample(rows, load.as_ref(), has_other_columns)
}

/// Milliseconds, since 1970 or since any start.
fn time(values: &Values, record: &Record, columns: &Columns) -> Result<i64, Error> {
    let (line, cell) = (record.line, record.get(Some(columns.time)).unwrap_or_default());
    if let Some(number) = values.number(line, cell)?.and_then(|number| number.parse::<f64>().ok()) {
        let precise = values.subsecond_unix_time(number as u64).map(|at| at.as_millisecond());
        if let Some(ms) = precise.or((0.0..1e11).contains(&number).then(|| (number * 1e3).round() as i64)) {
            return Ok(ms);
        }
    }
    let date = match (values.date(line, cell)?, record.get(columns.date)) {
        (None, Some(day)) => values.date(line, &format!("{day} {cell}"))?,
        (date, _) => date,
    };
    let message =
        || format!("{} is not a time; use seconds, or a date such as 2026-11-20T14:03:07Z", quote(cell));
    date.map(|at| at.as_millisecond()).ok_or_else(|| Error::fatal(line, message()))
}

/// NaN for a missing sample.
fn value(values: &Values, record: &Record, column: usize) -> Result<f64, Error> {
    let cell =
        record.get(Some(column)).filter(|cell| !MISSING.iter().any(|word| cell.eq_ignore_ascii_case(word)));
    let Some(cell) = cell else { return Ok(f64::NAN) };
    let number = values.number(record.line, cell)?.and_then(|number| number.parse().ok());
    let message = || {
        format!(
            "{} is not a number from 0 to 1e12; leave out units, and leave the cell empty if unknown",
            quote(cell)
        )
    };
    number
        .filter(|number| (0.0..=VALUE_MAX).contains(number))
        .ok_or_else(|| Error::fatal(record.line, message()))
}

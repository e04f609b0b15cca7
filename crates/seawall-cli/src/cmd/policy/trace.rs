//! Reads a trace in any supported format, and converts each record to the strict CSV that the policy crate
//! parses.

use std::borrow::Cow;

use seawall_input::layout::{Layout, Records, Schema};
use seawall_input::values::{Conventions, Values, is_numeric, split_unit};
use seawall_input::{Error, Header, PerHeader, Record, Source, normalize};
use seawall_policy::replay::trace::Reader;

/// Normalized names, each list in order of precedence.
const TIME: &[&str] = &["time", "ts", "at", "timestamp", "datetime", "starttime", "date"];
const OUTCOME: &[&str] = &["outcome"];
const STATUS: &[&str] = &["status", "statuscode", "httpstatus"];
const TRIES: &[&str] = &["tries"];
const METHOD: &[&str] = &["method"];
const PRIORITY: &[&str] = &["priority"];
const LATENCY: [&str; 5] = ["latency", "took", "duration", "responsetime", "elapsed"];
/// Unit suffixes of a latency column, in the order of the strict header's latency columns.
const UNITS: [&[&str]; 5] =
    [&[""], &["ns"], &["us", "µs", "μs"], &["ms", "millis", "milliseconds"], &["s", "sec", "seconds"]];
const STRICT_HEADER: &str =
    "time,outcome,status,tries,method,priority,latency,latency_ns,latency_us,latency_ms,latency_s";

const SCHEMA: Schema<'static> = Schema { is_column: &is_column, is_value: is_numeric, allows_spaces: false };

fn is_column(key: &str) -> bool {
    [TIME, OUTCOME, STATUS, TRIES, METHOD, PRIORITY].iter().any(|names| names.contains(&key))
        || latency(key).is_some()
}

/// The precedence of a latency column and the index of its unit.
fn latency(key: &str) -> Option<(usize, usize)> {
    LATENCY.iter().enumerate().find_map(|(precedence, name)| {
        let unit = key.strip_prefix(name)?;
        Some((precedence, UNITS.iter().position(|spellings| spellings.contains(&unit))?))
    })
}

/// Candidate columns for each field; the first non-empty one is used.
struct Columns {
    time: Vec<usize>,
    outcome: Vec<usize>,
    status: Vec<usize>,
    tries: Vec<usize>,
    method: Vec<usize>,
    priority: Vec<usize>,
    /// With the index of the unit.
    latency: Vec<(usize, usize)>,
    /// The day, where `time` holds only the time of day.
    date: Vec<usize>,
    key: Option<usize>,
}

impl Columns {
    fn find(header: &Header, by: Option<&str>) -> Result<Columns, Error> {
        let all = |names: &[&str]| {
            let find = |name: &&str| {
                // Prefer an exact `time` to a `_time` that normalizes to the same name.
                let mut exact = header.find_all(&[name]);
                exact.retain(|index| header.names[*index].eq_ignore_ascii_case(name));
                match exact[..] {
                    [index] => Ok(Some(index)),
                    _ => header.find_unique(&[name], &format!("the {}", names[0]), "rename or remove one"),
                }
            };
            names.iter().filter_map(|name| find(name).transpose()).collect::<Result<Vec<_>, _>>()
        };
        let mut latencies: Vec<_> =
            header.keys.iter().enumerate().filter_map(|(index, key)| Some((index, latency(key)?))).collect();
        latencies.sort_by_key(|(_, (precedence, _))| *precedence);
        let key = |by: &str| {
            let exact = header.names.iter().position(|name| name == by);
            exact.or_else(|| header.keys.iter().position(|key| !key.is_empty() && *key == normalize(by)))
        };
        Ok(Columns {
            time: all(TIME)?,
            outcome: all(OUTCOME)?,
            status: all(STATUS)?,
            tries: all(TRIES)?,
            method: all(METHOD)?,
            priority: all(PRIORITY)?,
            latency: latencies.into_iter().map(|(index, (_, unit))| (index, unit)).collect(),
            date: header.find_all(&["date"]),
            key: by.and_then(key),
        })
    }

    /// The names of the first required column that is absent.
    fn missing<'a>(&self, by: Option<&'a str>) -> Option<&'a str> {
        let required = [
            (self.time.is_empty(), "time, ts or at"),
            (self.outcome.is_empty() && self.status.is_empty(), "outcome or status"),
            (self.latency.is_empty(), "latency_ms, took_ms or duration_ms"),
        ];
        let missing = required.into_iter().find(|(is_missing, _)| *is_missing).map(|(_, names)| names);
        missing.or(by.filter(|_| self.key.is_none()))
    }
}

fn no_column(line: u64, names: &str) -> Error {
    let fix = "begin with a header such as time,outcome,latency_ms";
    Error::fatal(line, format!("no column is named {names}; {fix}"))
}

/// One pass over a trace.
pub(super) struct Trace<'a> {
    by: Option<&'a str>,
    is_json: bool,
    is_first: bool,
    records: Records<'static>,
    columns: PerHeader<Columns>,
    values: Values,
}

impl<'a> Trace<'a> {
    /// Also returns the reader that takes the lines of [`Trace::next`].
    pub(super) fn open(
        source: &Source,
        by: Option<&'a str>,
        conventions: &Conventions,
    ) -> Result<(Self, Reader), Error> {
        let layout = Layout::detect(source, &SCHEMA)?;
        match &layout {
            Layout::Headerless(preamble) => return Err(no_column(preamble.first_line(), "time, ts or at")),
            Layout::Table(table) => {
                if let Some(names) = Columns::find(&table.header, by)?.missing(by) {
                    return Err(no_column(table.header.line, names));
                }
            }
            Layout::Json(_) | Layout::Empty => {}
        }
        let typed_columns = |header: &Header| {
            let Columns { time, latency, .. } = Columns::find(header, by)?;
            Ok(time.into_iter().chain(latency.into_iter().map(|(column, _)| column)).collect())
        };
        let values =
            Values::infer(source, &layout, layout.records(source, &SCHEMA)?, conventions, &typed_columns)?;
        source.begin_last_pass();
        let records = layout.records(source, &SCHEMA)?;

        let mut reader = by.map_or_else(Reader::new, Reader::by);
        let mut header = STRICT_HEADER.to_owned();
        by.inspect(|by| push_field(&mut header, by));
        reader.line(header.as_bytes()).map_err(|bad| Error::fatal(1, bad.to_string()))?;
        let is_json = matches!(layout, Layout::Json(_));
        Ok((Trace { by, is_json, is_first: true, records, columns: PerHeader::new(), values }, reader))
    }

    /// Returns the next record as strict CSV, with its line number. An unrecognised value is passed through
    /// for the reader to report.
    pub(super) fn next(&mut self) -> Result<Option<(u64, String)>, Error> {
        let Some(record) = self.records.next()? else { return Ok(None) };
        let columns = self.columns.get(&record.header, |header| Columns::find(header, self.by))?;
        let (values, line) = (&self.values, record.line);
        let first = |candidates: &[usize]| candidates.iter().find_map(|c| scalar(&record, *c, self.is_json));
        let integer = |candidates| match first(candidates) {
            Some(cell) => Ok::<_, Error>(
                values.whole_number(line, cell)?.map_or_else(|| cell.to_owned(), |n| n.to_string()),
            ),
            None => Ok(String::new()),
        };
        if std::mem::take(&mut self.is_first)
            && let Some(number) = values.number(line, first(&columns.time).unwrap_or_default())?
        {
            values.note_if_day_numbers(&[number.parse().unwrap_or_default()]);
        }
        let mut row = String::new();
        let start = first(&columns.time).unwrap_or_default();
        push_field(&mut row, &time(values, line, start, first(&columns.date))?);
        push_field(&mut row, first(&columns.outcome).unwrap_or_default());
        push_field(&mut row, &integer(&columns.status)?);
        push_field(&mut row, &integer(&columns.tries)?);
        push_field(&mut row, first(&columns.method).unwrap_or_default());
        push_field(&mut row, first(&columns.priority).unwrap_or_default());
        let latency = columns.latency.iter().find_map(|(column, unit)| Some((first(&[*column])?, *unit)));
        for unit in 0..UNITS.len() {
            match latency {
                Some((cell, found)) if found == unit => push_field(&mut row, &duration(values, line, cell)?),
                _ => row.push(','),
            }
        }
        if self.by.is_some() {
            push_field(&mut row, record.get(columns.key).unwrap_or_default());
        }
        row.remove(0);
        Ok(Some((line, row)))
    }
}

/// Returns a non-empty cell. JSON booleans, arrays and objects count as absent.
fn scalar(record: &Record, column: usize, is_json: bool) -> Option<&str> {
    record
        .get(Some(column))
        .filter(|cell| !is_json || !(cell.starts_with(['[', '{']) || matches!(*cell, "true" | "false")))
}

/// Normalizes a time to seconds or RFC 3339.
fn time<'a>(values: &Values, line: u64, cell: &'a str, day: Option<&str>) -> Result<Cow<'a, str>, Error> {
    if let Some(number) = values.number(line, cell)? {
        let precise = number.parse::<f64>().ok().and_then(|number| values.subsecond_unix_time(number as u64));
        return Ok(precise.map_or(number, |at| at.to_string().into()));
    }
    let date = match (values.date(line, cell)?, day) {
        (None, Some(day)) => values.date(line, &format!("{day} {cell}"))?,
        (date, _) => date,
    };
    Ok(date.map_or(cell.into(), |at| at.to_string().into()))
}

/// Normalizes a duration to a number, followed by its unit if it has one.
fn duration<'a>(values: &Values, line: u64, cell: &'a str) -> Result<Cow<'a, str>, Error> {
    let (number, unit) = split_unit(cell);
    Ok(match values.number(line, number)? {
        Some(number) if unit.is_empty() => number,
        Some(number) => format!("{number}{unit}").into(),
        None => cell.into(),
    })
}

/// Appends a comma and a field. A leading `#` is quoted so that the row does not become a comment.
fn push_field(row: &mut String, field: &str) {
    row.push(',');
    if field.bytes().any(|byte| matches!(byte, b',' | b'"' | b'#')) {
        row.push_str(&format!("\"{}\"", field.replace('"', "\"\"")));
    } else {
        row.push_str(field);
    }
}

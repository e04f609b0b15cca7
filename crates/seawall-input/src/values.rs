//! Parses cells as timestamps and numbers, using the conventions of their file.
//!
//! `01/02/2024` and `1,234` are ambiguous. Another cell in the file often resolves this (`13/02/2024`,
//! `12,5`), so [`Values::infer`] scans ahead before any cell is parsed. Otherwise the user must pass an
//! option.

use std::borrow::Cow;

use jiff::Timestamp;
use jiff::civil::{Date, DateTime, Time};
use jiff::tz::{Offset, TimeZone};

pub use super::dates::DateOrder;
use super::dates::{self, ParsedDate};
use super::layout::{Layout, Records};
use super::numbers;
pub use super::numbers::Decimal;
use super::{Error, ErrorKind, Header, PerHeader, Source, quote};

/// Minimum number of records to scan. The scan continues while a cell is still ambiguous.
const SCAN_RECORDS_MIN: usize = 1_000;
/// The range of Unix times used to detect a number's unit: the years 1990 to 2100.
const PLAUSIBLE_SECONDS: std::ops::Range<u64> = 631_152_000..4_102_444_800;
/// Days from the spreadsheets' day 0, 1899-12-30, to 1970-01-01.
const SERIAL_1970: f64 = 25_569.0;
/// The spreadsheets' day number of 2100-01-01.
const SERIAL_2100: f64 = 73_051.0;

/// The user's choices for ambiguous values. What is not set is inferred from the file.
#[derive(Debug, Clone, Default)]
pub struct Conventions {
    pub date_order: Option<DateOrder>,
    /// For times without an offset; UTC by default.
    pub time_zone: Option<TimeZone>,
    pub decimal: Option<Decimal>,
}

/// Parses an offset or the name of a time zone.
pub fn parse_time_zone(text: &str) -> Result<TimeZone, &'static str> {
    let fixed = dates::offset(&text.to_ascii_lowercase()).map(TimeZone::fixed);
    fixed
        .or_else(|| TimeZone::get(text).ok())
        .ok_or("use an offset such as +02:00, or a name from this machine's tzdata such as Europe/Paris")
}

/// Returns the columns of a header that hold dates or numbers.
pub type TypedColumns<'a> = &'a dyn Fn(&Header) -> Result<Vec<usize>, Error>;

/// A value parser with the date and number conventions of one file.
pub struct Values {
    source: Source,
    zone: Option<TimeZone>,
    order: Option<DateOrder>,
    decimal: Option<Decimal>,
    /// Whether the point in `1.234` may be a thousands separator. Files with decimal commas use semicolons as
    /// separators.
    points_are_ambiguous: bool,
}

impl Values {
    /// Takes the conventions from the options, or else from the cells of the `typed` columns.
    pub fn infer(
        source: &Source,
        layout: &Layout,
        mut records: Records<'_>,
        chosen: &Conventions,
        typed: TypedColumns<'_>,
    ) -> Result<Values, Error> {
        let mut values = Values {
            source: source.clone(),
            zone: chosen.time_zone.clone(),
            order: chosen.date_order,
            decimal: chosen.decimal,
            points_are_ambiguous: matches!(layout, Layout::Table(table) if table.separator == b';'),
        };
        let (mut columns, mut needs_order, mut needs_decimal) = (PerHeader::new(), false, false);
        for count in 0.. {
            let is_ambiguous =
                needs_order && values.order.is_none() || needs_decimal && values.decimal.is_none();
            if count >= SCAN_RECORDS_MIN && !is_ambiguous {
                break;
            }
            // Errors are reported by the pass that reads the values.
            let record = match records.next() {
                Ok(Some(record)) => record,
                Err(error) if error.kind == ErrorKind::Record => continue,
                Ok(None) | Err(_) => break,
            };
            let Ok(columns) = columns.get(&record.header, typed) else { continue };
            for cell in columns.iter().filter_map(|column| record.get(Some(*column))) {
                match ParsedDate::parse(cell) {
                    Some(date) => needs_order |= values.observe_date(cell, &date),
                    None => needs_decimal |= values.observe_number(split_unit(cell).0),
                }
            }
        }
        if matches!(layout, Layout::Json(_)) {
            // JSON numbers always use a point, regardless of the strings next to them.
            values.decimal = chosen.decimal;
        }
        Ok(values)
    }

    /// Infers the date order from a date. Returns true if the date alone is ambiguous.
    fn observe_date(&mut self, text: &str, date: &ParsedDate) -> bool {
        if let ([(order, _)], false) = (&date.candidates[..], date.is_explicit || is_dotted(text)) {
            self.order.get_or_insert(*order);
        }
        !date.is_unambiguous() && !is_dotted(text)
    }

    /// Infers the decimal mark from a number. Returns true if the number alone is ambiguous.
    fn observe_number(&mut self, text: &str) -> bool {
        match [Decimal::Point, Decimal::Comma].map(|decimal| numbers::canonical(text, decimal)) {
            [Some(_), None] => _ = self.decimal.get_or_insert(Decimal::Point),
            [None, Some(_)] => _ = self.decimal.get_or_insert(Decimal::Comma),
            [point, comma] => return point != comma && (self.points_are_ambiguous || text.contains(',')),
        }
        false
    }

    /// Converts a cell to Rust's number syntax; `None` if it is not a number.
    pub fn number<'a>(&self, line: u64, text: &'a str) -> Result<Option<Cow<'a, str>>, Error> {
        if !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit()) {
            return Ok(Some(Cow::Borrowed(text)));
        }
        let point = numbers::canonical(text, Decimal::Point);
        if point.is_some() && self.decimal == Some(Decimal::Point) {
            return Ok(point.map(Cow::Owned));
        }
        let number = match (point, numbers::canonical(text, Decimal::Comma)) {
            (Some(point), Some(comma)) if point != comma => match self.decimal {
                Some(_) => Some(comma),
                None if !self.points_are_ambiguous && !text.contains(',') => Some(point),
                None => {
                    let text = quote(text);
                    let message = format!(
                        "{text} could be {point} or {comma}; pass --decimal point or --decimal comma"
                    );
                    return Err(Error::fatal(line, message));
                }
            },
            (point, comma) => point.or(comma),
        };
        Ok(number.map(Cow::Owned))
    }

    /// Parses a non-negative integer; `None` if the cell is anything else.
    pub fn whole_number(&self, line: u64, text: &str) -> Result<Option<u64>, Error> {
        Ok(self.integer(line, text)?.filter(|(_, has_fraction)| !has_fraction).map(|(whole, _)| whole))
    }

    /// Returns the integer part of a non-negative number, and whether it has a fraction.
    pub fn integer(&self, line: u64, text: &str) -> Result<Option<(u64, bool)>, Error> {
        if let Ok(whole) = text.parse() {
            return Ok(Some((whole, false)));
        }
        let Some(number) = self.number(line, text)? else { return Ok(None) };
        let integer = numbers::integer(&number);
        if integer.is_none() && number.contains(['e', 'E']) && !number.contains('-') {
            let message =
                format!("{} has lost digits; format the column as text and save again", quote(text));
            return Err(Error::record(line, message));
        }
        Ok(integer)
    }

    /// Parses a calendar date; `None` if the cell is anything else.
    pub fn date(&self, line: u64, text: &str) -> Result<Option<Timestamp>, Error> {
        let Some(parsed) = ParsedDate::parse(text) else { return Ok(None) };
        let order = self.order.or(is_dotted(text).then_some(DateOrder::Dmy)).filter(|_| !parsed.is_explicit);
        let chosen = match order {
            Some(order) => parsed.candidates.iter().find(|(read_as, _)| *read_as == order),
            None => parsed.candidates.first().filter(|_| parsed.is_unambiguous()),
        };
        let Some((_, date)) = chosen else {
            let text = quote(text);
            let option = |(order, date): &(DateOrder, Date)| {
                format!("{date} (--date-order {})", format!("{order:?}").to_lowercase())
            };
            let options = parsed.candidates.iter().map(option).collect::<Vec<_>>().join(" or ");
            let message = match order {
                None => format!("{text} could be {options}; pass the option that applies"),
                Some(_) => {
                    format!("{text} is not in the order of the file's other dates: it can only be {options}")
                }
            };
            return Err(Error::fatal(line, message));
        };
        Ok(self.in_zone(parsed.with_date(*date), parsed.offset))
    }

    /// Parses a date in any format, including numeric ones: Unix time, `20240301`, or a spreadsheet's day
    /// number.
    pub fn instant(&self, line: u64, text: &str) -> Result<Option<Timestamp>, Error> {
        if let Some(date) = self.date(line, text)? {
            return Ok(Some(date));
        }
        let Some((whole, _)) = self.integer(line, text)? else { return Ok(None) };
        let number: f64 = self.number(line, text)?.and_then(|number| number.parse().ok()).unwrap_or_default();
        Ok(match whole {
            _ if (SERIAL_1970..SERIAL_2100).contains(&number) => {
                self.source
                    .note("dates such as 45352.5 are read as spreadsheet day numbers (1900 date system)");
                let seconds = ((number - SERIAL_1970) * 86_400.0).round() as i64;
                let local = Timestamp::from_second(seconds).ok().map(|at| Offset::UTC.to_datetime(at));
                local.and_then(|local| self.in_zone(local, None))
            }
            19_700_101..=21_000_101 => {
                let date = Date::new((whole / 10_000) as i16, (whole / 100 % 100) as i8, (whole % 100) as i8);
                date.ok().and_then(|date| self.in_zone(DateTime::from_parts(date, Time::midnight()), None))
            }
            _ if PLAUSIBLE_SECONDS.contains(&whole) => {
                Timestamp::from_microsecond((number * 1e6).round() as i64).ok()
            }
            _ => self.subsecond_unix_time(whole),
        })
    }

    /// Warns if times that are read as seconds all look like a spreadsheet's dates of the years 2000 to 2050.
    pub fn note_if_day_numbers(&self, seconds: &[f64]) {
        if seconds.iter().all(|seconds| (36_526.0..54_789.0).contains(seconds)) {
            self.source
                .note("times are read as seconds; if they are spreadsheet day numbers, save them as dates");
        }
    }

    /// Parses Unix time in milli-, micro- or nanoseconds, inferring the unit from its magnitude.
    pub fn subsecond_unix_time(&self, number: u64) -> Option<Timestamp> {
        let units = [(1_000, "milliseconds"), (1_000_000, "microseconds"), (1_000_000_000, "nanoseconds")];
        let (per_second, unit) =
            units.into_iter().find(|(per, _)| PLAUSIBLE_SECONDS.contains(&(number / per)))?;
        self.source.note(&format!("times are read as {unit} since 1970"));
        Timestamp::from_microsecond((u128::from(number) * 1_000_000 / u128::from(per_second)) as i64).ok()
    }

    fn in_zone(&self, local: DateTime, offset: Option<Offset>) -> Option<Timestamp> {
        match (offset, &self.zone) {
            (Some(offset), _) => offset.to_timestamp(local).ok(),
            (None, Some(zone)) => zone.to_timestamp(local).ok(),
            (None, None) => {
                self.source.note("times without an offset are read as UTC; use --time-zone to override");
                Offset::UTC.to_timestamp(local).ok()
            }
        }
    }
}

/// Whether a date is written like `1.3.2024`, a format that always puts the day first.
fn is_dotted(text: &str) -> bool {
    text.trim_start_matches(|c: char| c.is_ascii_digit()).starts_with('.')
}

/// Whether a cell looks like a number or a numeric date, and so is not a column's name.
pub fn is_numeric(cell: &str) -> bool {
    cell.starts_with(|c: char| c.is_ascii_digit()) && cell.chars().filter(|c| c.is_alphabetic()).count() <= 2
}

/// Splits `12,5 ms` into the number and its unit.
pub fn split_unit(text: &str) -> (&str, &str) {
    let (number, unit) = text.split_at(text.trim_end_matches(char::is_alphabetic).len());
    (number.trim_end(), unit)
}

//! Reads cells as instants and numbers, by the conventions of the file that they are in.
//!
//! `01/02/2024` and `1,234` each have two readings. Another cell of the file often settles it (`13/02/2024`, `12,5`),
//! so [`Values::survey`] looks ahead before any cell is read. If nothing does, the user has to.

use std::borrow::Cow;

use clap::Args;
use jiff::Timestamp;
use jiff::civil::{Date, DateTime, Time};
use jiff::tz::{Offset, TimeZone};

use super::dates::{self, DateOrder, Spelled};
use super::layout::{Layout, Records};
use super::numbers::{self, Decimal};
use super::{Error, ErrorKind, Header, PerHeader, Source, quote};

/// Records that are surveyed at least. The survey goes on while a cell is still ambiguous.
const SURVEY_MIN: usize = 1_000;
/// Seconds since 1970 that a bare number may stand for in a finer unit: the years 1990 to 2100.
const PLAUSIBLE_SECONDS: std::ops::Range<u64> = 631_152_000..4_102_444_800;
/// Days from the spreadsheets' day 0, 1899-12-30, to 1970-01-01.
const SERIAL_1970: f64 = 25_569.0;
/// The spreadsheets' day number of 2100-01-01.
const SERIAL_2100: f64 = 73_051.0;

/// Options that settle how values are read.
#[derive(Args, Default)]
pub(crate) struct ValueArgs {
    /// How to read a date such as 01/02/2024, when no other date in the file shows it
    #[arg(long, value_name = "ORDER")]
    pub(super) date_order: Option<DateOrder>,
    /// The zone of times that name none, such as Europe/Paris or +02:00; UTC when left out
    #[arg(long, value_name = "ZONE", value_parser = time_zone, allow_hyphen_values = true)]
    pub(super) time_zone: Option<TimeZone>,
    /// How to read a number such as 1,234, when no other number in the file shows it
    #[arg(long, value_name = "MARK")]
    pub(super) decimal: Option<Decimal>,
}

fn time_zone(text: &str) -> Result<TimeZone, &'static str> {
    let fixed = dates::offset(&text.to_ascii_lowercase()).map(TimeZone::fixed);
    fixed
        .or_else(|| TimeZone::get(text).ok())
        .ok_or("use an offset such as +02:00, or a name from this machine's tzdata such as Europe/Paris")
}

/// The columns of a header that hold dates or numbers.
pub(crate) type Typed<'a> = &'a dyn Fn(&Header) -> Result<Vec<usize>, Error>;

/// The conventions of one file.
pub(crate) struct Values {
    source: Source,
    zone: Option<TimeZone>,
    order: Option<DateOrder>,
    decimal: Option<Decimal>,
    /// Whether `1.234` may be a thousand and more. Files with decimal commas are separated by semicolons.
    doubts_points: bool,
}

impl Values {
    /// Takes the conventions from the options, or else from the cells of the `typed` columns.
    pub(crate) fn survey(
        source: &Source,
        layout: &Layout,
        mut records: Records<'_>,
        args: &ValueArgs,
        typed: Typed<'_>,
    ) -> Result<Values, Error> {
        let mut values = Values {
            source: source.clone(),
            zone: args.time_zone.clone(),
            order: args.date_order,
            decimal: args.decimal,
            doubts_points: matches!(layout, Layout::Table(table) if table.separator == b';'),
        };
        let (mut columns, mut needs_order, mut needs_decimal) = (PerHeader::new(), false, false);
        for count in 0.. {
            let is_open = needs_order && values.order.is_none() || needs_decimal && values.decimal.is_none();
            if count >= SURVEY_MIN && !is_open {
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
                match Spelled::parse(cell) {
                    Some(date) => needs_order |= values.observe_date(cell, &date),
                    None => needs_decimal |= values.observe_number(split_unit(cell).0),
                }
            }
        }
        if matches!(layout, Layout::Json(_)) {
            // JSON numbers have a point, whatever the strings next to them have.
            values.decimal = args.decimal;
        }
        Ok(values)
    }

    /// Learns from a date; true if it is ambiguous by itself.
    fn observe_date(&mut self, text: &str, date: &Spelled) -> bool {
        if let ([(order, _)], false) = (&date.readings[..], date.is_explicit || is_dotted(text)) {
            self.order.get_or_insert(*order);
        }
        !date.is_unambiguous() && !is_dotted(text)
    }

    /// Learns from a number; true if it is ambiguous by itself.
    fn observe_number(&mut self, text: &str) -> bool {
        match [Decimal::Point, Decimal::Comma].map(|decimal| numbers::canonical(text, decimal)) {
            [Some(_), None] => _ = self.decimal.get_or_insert(Decimal::Point),
            [None, Some(_)] => _ = self.decimal.get_or_insert(Decimal::Comma),
            [point, comma] => return point != comma && (self.doubts_points || text.contains(',')),
        }
        false
    }

    /// A number as Rust parses it; `None` if the cell is no number.
    pub(crate) fn number<'a>(&self, line: u64, text: &'a str) -> Result<Option<Cow<'a, str>>, Error> {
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
                None if !self.doubts_points && !text.contains(',') => Some(point),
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

    /// A whole number from 0 up; `None` if the cell is something else.
    pub(crate) fn whole(&self, line: u64, text: &str) -> Result<Option<u64>, Error> {
        Ok(self.integer(line, text)?.filter(|(_, has_fraction)| !has_fraction).map(|(whole, _)| whole))
    }

    /// The integer part of a number from 0 up, and whether it has a fraction too.
    pub(crate) fn integer(&self, line: u64, text: &str) -> Result<Option<(u64, bool)>, Error> {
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

    /// A date in words or parts; `None` if the cell is something else.
    pub(crate) fn date(&self, line: u64, text: &str) -> Result<Option<Timestamp>, Error> {
        let Some(spelled) = Spelled::parse(text) else { return Ok(None) };
        let order = self.order.or(is_dotted(text).then_some(DateOrder::Dmy)).filter(|_| !spelled.is_explicit);
        let chosen = match order {
            Some(order) => spelled.readings.iter().find(|(read_as, _)| *read_as == order),
            None => spelled.readings.first().filter(|_| spelled.is_unambiguous()),
        };
        let Some((_, date)) = chosen else {
            let text = quote(text);
            let option = |(order, date): &(DateOrder, Date)| {
                format!("{date} (--date-order {})", format!("{order:?}").to_lowercase())
            };
            let options = spelled.readings.iter().map(option).collect::<Vec<_>>().join(" or ");
            let message = match order {
                None => format!("{text} could be {options}; pass the option that applies"),
                Some(_) => {
                    format!("{text} is not in the order of the file's other dates: it can only be {options}")
                }
            };
            return Err(Error::fatal(line, message));
        };
        Ok(self.in_zone(spelled.on(*date), spelled.offset))
    }

    /// A date in any spelling, also as a number: Unix time, `20240301`, or a spreadsheet's day number.
    pub(crate) fn instant(&self, line: u64, text: &str) -> Result<Option<Timestamp>, Error> {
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
            _ => self.fine_unix_time(whole),
        })
    }

    /// Warns if times that are read as seconds all look like a spreadsheet's dates of the years 2000 to 2050.
    pub(crate) fn note_if_day_numbers(&self, seconds: &[f64]) {
        if seconds.iter().all(|seconds| (36_526.0..54_789.0).contains(seconds)) {
            self.source
                .note("times are read as seconds; if they are spreadsheet day numbers, save them as dates");
        }
    }

    /// Unix time in milli-, micro- or nanoseconds, told apart by its size.
    pub(crate) fn fine_unix_time(&self, number: u64) -> Option<Timestamp> {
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
                self.source.note("times without an offset are read as UTC; --time-zone chooses another zone");
                Offset::UTC.to_timestamp(local).ok()
            }
        }
    }
}

/// Whether a date is written like `1.3.2024`, which is day first wherever it is used.
fn is_dotted(text: &str) -> bool {
    text.trim_start_matches(|c: char| c.is_ascii_digit()).starts_with('.')
}

/// Whether a cell looks like a number or a numeric date, and so is not a column's name.
pub(crate) fn is_numeric(cell: &str) -> bool {
    cell.starts_with(|c: char| c.is_ascii_digit()) && cell.chars().filter(|c| c.is_alphabetic()).count() <= 2
}

/// Splits `12,5 ms` into the number and its unit.
pub(crate) fn split_unit(text: &str) -> (&str, &str) {
    let (number, unit) = text.split_at(text.trim_end_matches(char::is_alphabetic).len());
    (number.trim_end(), unit)
}

//! Parses dates in common formats.
//!
//! A date is a calendar day, optionally followed by a time of day and then an offset:
//!
//! | part | formats |
//! |---|---|
//! | day | `2024-03-01`, `2024/03/01`, `1.3.2024`, `01/03/2024`, `1 Mar 2024`, `Fri, March 1st, 2024`, `1-Mar-24` |
//! | time | `9:30`, `09:30:00.250`, `9:30 PM` |
//! | offset | `Z`, `UTC`, `+01`, `+0100`, `GMT+01:00` |

use jiff::civil::{Date, DateTime, Time};
use jiff::tz::Offset;

const MONTHS: [&str; 12] = [
    "january",
    "february",
    "march",
    "april",
    "may",
    "june",
    "july",
    "august",
    "september",
    "october",
    "november",
    "december",
];
const WEEKDAYS: [&str; 7] = ["monday", "tuesday", "wednesday", "thursday", "friday", "saturday", "sunday"];

/// The order of the parts of a numeric date.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DateOrder {
    /// Day, month, year
    Dmy,
    /// Month, day, year
    Mdy,
    /// Year, month, day
    Ymd,
}

impl std::str::FromStr for DateOrder {
    type Err = &'static str;

    fn from_str(name: &str) -> Result<DateOrder, &'static str> {
        match name {
            "dmy" => Ok(DateOrder::Dmy),
            "mdy" => Ok(DateOrder::Mdy),
            "ymd" => Ok(DateOrder::Ymd),
            _ => Err("use dmy, mdy or ymd"),
        }
    }
}

/// A date as written, before the order of its parts is known.
pub(crate) struct ParsedDate {
    /// The calendar day under each order that gives a valid one.
    pub(crate) candidates: Vec<(DateOrder, Date)>,
    /// Whether the format alone determines the order, regardless of the rest of the file.
    pub(crate) is_explicit: bool,
    time: Time,
    pub(crate) offset: Option<Offset>,
}

impl ParsedDate {
    pub(crate) fn parse(text: &str) -> Option<ParsedDate> {
        let text = text.to_ascii_lowercase();
        let (day, time, offset) = match text.find(':') {
            None => (text.as_str(), Time::midnight(), None),
            Some(colon) => {
                let before = text[..colon].trim_end_matches(|c: char| c.is_ascii_digit());
                // Access logs write `01/Mar/2024:09:30:00`.
                let start = if colon - before.len() == 4 { colon + 1 } else { before.len() };
                let (time, offset) = time_and_offset(&text[start..])?;
                let day = &text[..start];
                (day.strip_suffix('t').unwrap_or(day), time, offset)
            }
        };
        let (candidates, is_explicit) = candidate_dates(day)?;
        (!candidates.is_empty()).then_some(ParsedDate { candidates, is_explicit, time, offset })
    }

    /// Whether all candidates are the same day.
    pub(crate) fn is_unambiguous(&self) -> bool {
        self.candidates.windows(2).all(|pair| pair[0].1 == pair[1].1)
    }

    pub(crate) fn with_date(&self, date: Date) -> DateTime {
        DateTime::from_parts(date, self.time)
    }
}

fn candidate_dates(day: &str) -> Option<(Vec<(DateOrder, Date)>, bool)> {
    use DateOrder::{Dmy, Mdy, Ymd};
    let find_by_prefix =
        |names: &[&str], word: &str| names.iter().position(|name| word.len() >= 3 && name.starts_with(word));
    let (mut parts, mut month_at) = (Vec::new(), None);
    for word in day.split(|c: char| c.is_whitespace() || "-/.,:".contains(c)).filter(|word| !word.is_empty())
    {
        let digits = word.trim_end_matches(|c: char| c.is_ascii_alphabetic());
        if !digits.is_empty() && ["", "st", "nd", "rd", "th"].contains(&&word[digits.len()..]) {
            parts.push((number::<i16>(digits)?, digits.len()));
        } else if let Some(month) = find_by_prefix(&MONTHS, word) {
            month_at = Some(parts.len());
            parts.push((month as i16 + 1, 2));
        } else if word != "at" && find_by_prefix(&WEEKDAYS, word).is_none() {
            return None;
        }
    }
    let [first, second, third] = parts[..] else { return None };
    let (orders, is_explicit): (&[DateOrder], bool) = match (month_at, first.1) {
        (Some(2), _) => return None,
        (Some(0), _) => (&[Mdy], true),
        (_, 4) => (&[Ymd], true),
        (Some(_), _) => (&[Dmy], true),
        _ => (&[Dmy, Mdy, Ymd], false),
    };
    let date = |order: DateOrder| {
        let (year, month, day) = match order {
            Dmy => (third, second, first),
            Mdy => (third, first, second),
            Ymd => (first, second, third),
        };
        let year = match year {
            (year, 4) => year,
            (year @ 70.., 2) => 1900 + year,
            (year, 2) => 2000 + year,
            _ => return None,
        };
        let date = Date::new(year, month.0.try_into().ok()?, day.0.try_into().ok()?);
        Some((order, date.ok()?))
    };
    Some((orders.iter().filter_map(|order| date(*order)).collect(), is_explicit))
}

fn time_and_offset(text: &str) -> Option<(Time, Option<Offset>)> {
    let end = text.find(|c: char| !c.is_ascii_digit() && !":.,".contains(c)).unwrap_or(text.len());
    let (clock, rest) = (&text[..end], text[end..].trim());
    let (clock, fraction) = clock.split_once(['.', ',']).unwrap_or((clock, "0"));
    let parts: Vec<i8> = clock.split(':').map(number).collect::<Option<_>>()?;
    let (hour, minute, second) = match parts[..] {
        [hour, minute] if fraction == "0" => (hour, minute, 0),
        [hour, minute, second] => (hour, minute, second),
        _ => return None,
    };
    let nanos = number(format!("{fraction:0<9}").get(..9)?)?;
    let half_day = [("am", 0), ("a.m.", 0), ("pm", 12), ("p.m.", 12)]
        .into_iter()
        .find_map(|(suffix, hours)| Some((rest.strip_prefix(suffix)?, hours)));
    let (hour, zone) = match half_day {
        Some((zone, hours)) if (1..=12).contains(&hour) => (hour % 12 + hours, zone.trim()),
        Some(_) => return None,
        None => (hour, rest),
    };
    let offset = if zone.is_empty() { None } else { Some(offset(zone)?) };
    Some((Time::new(hour, minute, second, nanos).ok()?, offset))
}

/// Parses a lowercase UTC offset. Abbreviations such as `cst` are ambiguous, so only those for UTC are
/// accepted.
pub(crate) fn offset(text: &str) -> Option<Offset> {
    let text = ["z", "utc", "gmt"].iter().find_map(|utc| text.strip_prefix(utc)).unwrap_or(text).trim();
    // A name may follow the digits: `+0100 (cet)`, `+0000 utc`, `+01:00[europe/paris]`.
    let text = text.split([' ', '[']).next()?;
    let (sign, digits) = match text.split_at_checked(1) {
        None if text.is_empty() => return Some(Offset::UTC),
        Some(("+", digits)) => (1, digits),
        Some(("-", digits)) => (-1, digits),
        _ => return None,
    };
    let (hours, minutes) = match digits.split_once(':') {
        Some(parts) => parts,
        None if digits.len() == 4 => digits.split_at_checked(2)?,
        None => (digits, "0"),
    };
    let (hours, minutes) = (number::<u8>(hours)?, number::<u8>(minutes)?);
    let seconds = i32::from(hours) * 3600 + i32::from(minutes) * 60;
    Offset::from_seconds(sign * seconds).ok().filter(|_| hours < 24 && minutes < 60)
}

/// Parses digits only, without a sign.
fn number<T: std::str::FromStr>(digits: &str) -> Option<T> {
    digits.parse().ok().filter(|_| digits.bytes().all(|byte| byte.is_ascii_digit()))
}

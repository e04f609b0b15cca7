//! Turns a query's period into hours or days.

use jiff::civil::Date;
use jiff::fmt::temporal::DateTimeParser;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan};
use seawall_policy::Wall;

use super::{Interval, StatsError, StatsQuery};

/// Over a year of hours, or 27 years of days.
const INTERVALS_MAX: usize = 10_000;
const DEFAULT_DAYS: i32 = 30;
const DEFAULT_HOURS: i32 = 48;

pub(crate) struct Period {
    pub(super) interval: Interval,
    zone: TimeZone,
    /// The start of each interval, and the end of the last.
    pub(super) bounds: Vec<Timestamp>,
}

impl Period {
    pub(crate) fn of(query: &StatsQuery, now: Wall) -> Result<Period, StatsError> {
        let bad = |message: &str| StatsError::BadQuery(message.to_owned());
        // A `+` that was not escaped in the URL arrives as a space.
        let text = |given: &Option<String>| given.as_ref().map(|text| text.replace(' ', "+"));
        let zone = text(&query.time_zone)
            .map_or(Ok(TimeZone::UTC), |name| DateTimeParser::new().parse_time_zone(name));
        let zone = zone.map_err(|_| {
            bad("time_zone: use an offset such as -05:00, or a name that the server knows, such as Europe/Berlin")
        })?;
        let mut period = Period { interval: query.interval, zone, bounds: Vec::new() };
        let bad_time = |name| bad(&format!("{name}: use a date such as 2026-03-01, or a time in RFC 3339"));
        let end = match text(&query.to) {
            Some(text) => period.parse(&text, true),
            None => Timestamp::from_millisecond(now.0 + 1).ok(),
        };
        let end = end.ok_or_else(|| bad_time("to"))?;
        let length = if query.interval == Interval::Day { DEFAULT_DAYS } else { DEFAULT_HOURS };
        let start = match text(&query.from) {
            Some(text) => period.parse(&text, false),
            None => end.checked_sub(1.millisecond()).ok().and_then(|last| period.step(last, 1 - length)),
        };
        let start = start.ok_or_else(|| bad_time("from"))?;
        if start >= end {
            return Err(bad("from: must be before `to`, which is now by default"));
        }
        let mut bound = period.step(start, 0).ok_or_else(|| bad_time("from"))?;
        while bound < end {
            if period.bounds.len() == INTERVALS_MAX {
                return Err(bad(&format!(
                    "from: the period has more than {INTERVALS_MAX} intervals; shorten it"
                )));
            }
            period.bounds.push(bound);
            bound = period.step(bound, 1).ok_or_else(|| bad_time("to"))?;
        }
        period.bounds.push(bound);
        Ok(period)
    }

    /// A date stands for its start, or with `is_end` for its end.
    fn parse(&self, text: &str, is_end: bool) -> Option<Timestamp> {
        if text.len() != "2026-03-01".len() {
            return text.parse().ok();
        }
        self.start_of(text.parse::<Date>().ok()?.checked_add(i32::from(is_end).days()).ok()?)
    }

    /// The start of the interval that is `count` after the one with `time` in it.
    fn step(&self, time: Timestamp, count: i32) -> Option<Timestamp> {
        match self.interval {
            Interval::Hour => {
                let offset = i64::from(self.zone.to_offset(time).seconds());
                let hour = (time.as_second() + offset).div_euclid(3600) + i64::from(count);
                Timestamp::from_second(hour * 3600 - offset).ok()
            }
            Interval::Day => {
                self.start_of(self.zone.to_datetime(time).date().checked_add(count.days()).ok()?)
            }
        }
    }

    fn start_of(&self, date: Date) -> Option<Timestamp> {
        self.zone.to_timestamp(date.at(0, 0, 0, 0)).ok()
    }

    /// Whether an interval starts within an hour of UTC.
    pub(super) fn divides_hours(&self) -> bool {
        self.bounds.iter().any(|bound| bound.as_second() % 3600 != 0)
    }

    /// The interval that has this second since 1970.
    pub(super) fn index_of(&self, second: i64) -> Option<usize> {
        let after = self.bounds.partition_point(|bound| bound.as_second() <= second);
        after.checked_sub(1).filter(|_| after < self.bounds.len())
    }

    /// The first and the last day since 1970, in UTC, that the period touches.
    pub(super) fn days(&self) -> (i64, i64) {
        let second = |bound: Option<&Timestamp>| bound.map_or(0, |bound| bound.as_second());
        (second(self.bounds.first()).div_euclid(86_400), (second(self.bounds.last()) - 1).div_euclid(86_400))
    }

    pub(super) fn format(&self, time: Timestamp) -> String {
        let offset = self.zone.to_offset(time);
        if offset.is_zero() { time.to_string() } else { time.display_with_offset(offset).to_string() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `text` is `from,to,time_zone`; now is 2026-03-10T12:30:00Z.
    fn period(text: &str, interval: Interval) -> String {
        let part = |n| text.split(',').nth(n).filter(|part| !part.is_empty()).map(str::to_owned);
        let query = StatsQuery { from: part(0), to: part(1), interval, time_zone: part(2) };
        match Period::of(&query, Wall(1_773_145_800_000)) {
            Ok(period) => {
                let count = period.bounds.len() - 1;
                format!("{count} {} {}", period.format(period.bounds[0]), period.format(period.bounds[count]))
            }
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn periods_cover_whole_intervals_and_bad_ones_name_the_parameter() {
        use Interval::{Day, Hour};
        for (text, interval, expected) in [
            ("", Day, "30 2026-02-09T00:00:00Z 2026-03-11T00:00:00Z"),
            ("", Hour, "48 2026-03-08T13:00:00Z 2026-03-10T13:00:00Z"),
            (",2026-01-30", Day, "30 2026-01-01T00:00:00Z 2026-01-31T00:00:00Z"),
            ("2026-03-01,2026-03-01", Hour, "24 2026-03-01T00:00:00Z 2026-03-02T00:00:00Z"),
            (
                "2026-03-01T10:30:00 01:00,2026-03-01T11:00:00Z",
                Hour,
                "2 2026-03-01T09:00:00Z 2026-03-01T11:00:00Z",
            ),
            ("2026-03-01,2026-03-02,+05:30", Day, "2 2026-03-01T00:00:00+05:30 2026-03-03T00:00:00+05:30"),
            ("2026-03-01,2026-03-01,+05:45", Hour, "24 2026-03-01T00:00:00+05:45 2026-03-02T00:00:00+05:45"),
            ("yesterday", Day, "from: "),
            ("2026-03-01T10:00:00", Day, "from: "),
            ("2026-03-11", Day, "from: must be before"),
            ("2020-01-01", Hour, "from: the period has more"),
            (",2026-02-30", Day, "to: "),
            (",9999-12-31", Day, "to: "),
            (",,../../etc/passwd", Day, "time_zone: "),
        ] {
            let found = period(text, interval);
            assert!(found.starts_with(expected), "{text}: {found}");
        }
    }

    #[test]
    fn day_on_which_summer_time_starts_has_23_hours() {
        let (from, time_zone) =
            (Some("2026-03-29".to_owned()), Some("CET-1CEST,M3.5.0,M10.5.0/3".to_owned()));
        let query = StatsQuery { to: from.clone(), from, interval: Interval::Hour, time_zone };
        assert_eq!(Period::of(&query, Wall(0)).unwrap().bounds.len(), 23 + 1);
    }
}

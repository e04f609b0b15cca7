//! Times in arguments: RFC 3339, a local date or time, or a period from now.

use std::str::FromStr;

use clap::Args;
use jiff::civil::{Date, DateTime};
use jiff::tz::TimeZone;
use jiff::{Span, Timestamp, ZonedDateTime};
use seawall_input::values::parse_time_zone;
use seawall_net::clock::SystemClock;
use seawall_policy::Clock;

use crate::exit::Failure;

const LOCAL_ZONE_FILE: &str = "/etc/localtime";

#[derive(Debug, Clone, Copy)]
pub(super) enum TimeArg {
    Exact(Timestamp),
    Day(Date),
    Local(DateTime),
    Period(Span),
}

impl FromStr for TimeArg {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<TimeArg, &'static str> {
        // The parsers of local times would drop an offset or a zone, so they come later.
        let exact = text
            .parse()
            .or_else(|_| text.parse().map(|zoned: ZonedDateTime| zoned.timestamp()))
            .map(TimeArg::Exact);
        let local = || match text.contains([' ', 'T', 't']) {
            _ if text.contains('[') => None,
            true => text.parse().ok().map(TimeArg::Local),
            false => text.parse().ok().map(TimeArg::Day),
        };
        let period = || {
            if text == "now" { Some(Span::new()) } else { text.parse().ok().filter(|_| !text.contains(':')) }
        };
        (exact.ok().or_else(local).or_else(|| period().map(TimeArg::Period)))
            .ok_or("use a date or time such as 2027-03-01, '2027-03-01 09:00' or 2027-03-01T09:00:00Z, or a period such as 12h or 7d")
    }
}

impl TimeArg {
    /// [`TimeArg::timestamp`] in RFC 3339.
    pub(super) fn resolve(self, now: &ZonedDateTime) -> Result<String, Failure> {
        Ok(self.timestamp(now)?.to_string())
    }

    /// A date means its start, and a period lies after `now`.
    pub(super) fn timestamp(self, now: &ZonedDateTime) -> Result<Timestamp, Failure> {
        let zone = now.time_zone();
        let at = match self {
            TimeArg::Exact(at) => Ok(at),
            TimeArg::Day(date) => zone.to_timestamp(date.into()),
            TimeArg::Local(time) => zone.to_timestamp(time),
            TimeArg::Period(period) => now.checked_add(period).map(|at| at.timestamp()),
        };
        at.map_err(|_| Failure::Usage("the time is not in the years 1970 to 9999".to_owned()))
    }
}

#[derive(Args)]
pub(super) struct ZoneArg {
    /// Time zone of dates and times without an offset, such as Europe/Paris or +02:00 (default: this machine's)
    #[arg(long, value_name = "ZONE", value_parser = parse_time_zone, allow_hyphen_values = true)]
    time_zone: Option<TimeZone>,
}

impl ZoneArg {
    /// The current time in the chosen zone.
    pub(super) fn now(&self) -> Result<ZonedDateTime, Failure> {
        let unknown = || Failure::Usage("cannot tell the time zone from TZ; pass --time-zone".to_owned());
        let zone = self.time_zone.clone().or_else(local_zone).ok_or_else(unknown)?;
        let now = Timestamp::from_millisecond(SystemClock::new().wall().0).map_err(Failure::internal)?;
        Ok(ZonedDateTime::new(now, zone))
    }
}

/// The zone that the C library would use. `None` if `TZ` is set to something unknown.
fn local_zone() -> Option<TimeZone> {
    let tz = std::env::var("TZ").unwrap_or_else(|_| LOCAL_ZONE_FILE.to_owned());
    match tz.trim_start_matches(':') {
        "" | "UTC" => Some(TimeZone::UTC),
        file if file.starts_with('/') => {
            // The server needs the zone's name, which only the target of the symbolic link tells.
            let target = std::fs::read_link(file).unwrap_or_default();
            let named = target.to_str().and_then(|path| TimeZone::get(path.split_once("zoneinfo/")?.1).ok());
            named.or_else(|| TimeZone::tzif("", &std::fs::read(file).ok()?).ok()).or(Some(TimeZone::UTC))
        }
        name => TimeZone::get(name).or_else(|_| TimeZone::posix(name)).ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_exact_local_or_relative() {
        let berlin = TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap();
        let now = ZonedDateTime::new("2027-03-25T11:00:00Z".parse().unwrap(), berlin);
        for (text, expected) in [
            ("2027-04-01T09:00:00-04:00", "2027-04-01T13:00:00Z"),
            ("2027-04-01 09:00", "2027-04-01T07:00:00Z"),
            ("2027-03-01", "2027-02-28T23:00:00Z"),
            ("90m", "2027-03-25T12:30:00Z"),
            // The same time of day, although the clocks change.
            ("7d", "2027-04-01T10:00:00Z"),
            ("now", "2027-03-25T11:00:00Z"),
        ] {
            assert_eq!(text.parse::<TimeArg>().unwrap().resolve(&now).unwrap(), expected, "{text}");
        }
        for invalid in
            ["", "7", "soon", "01/02/2027", "2027-02-30", "09:00:00", "2027-04-01T09:00[Mars/Olympus]"]
        {
            assert!(invalid.parse::<TimeArg>().is_err(), "{invalid}");
        }
    }
}

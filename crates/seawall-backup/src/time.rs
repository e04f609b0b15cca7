//! Times and periods as users and the repository write them.

use std::time::Duration;

use jiff::civil::{Date, DateTime};
use jiff::tz::Offset;
use jiff::{Span, SpanRelativeTo, Timestamp};
use seawall_policy::Wall;
pub use seawall_policy::duration::period::parse as parse_period;
pub(crate) use seawall_policy::duration::period::{self, DAY, YEAR};
use serde::{Deserialize, Deserializer, Serializer};

/// Parses a time with a zone (`2026-11-20T14:03:07Z`), seconds since 1970 (`@1795183387`), or `10m ago`.
///
/// A time without a zone is refused: a wrong guess would silently restore another hour.
pub fn parse(text: &str, now: Wall) -> Result<Wall, String> {
    let text = text.trim();
    if let Some(period) = text.strip_suffix("ago") {
        let in_words = period
            .trim()
            .parse::<Span>()
            .and_then(|span| span.to_duration(SpanRelativeTo::days_are_24_hours()));
        let in_words = in_words.ok().and_then(|period| Duration::try_from(period).ok());
        return in_words.map_or_else(|| parse_period(period), Ok).map(|period| before(now, period));
    }
    if let Some(Ok(seconds)) = text.strip_prefix('@').map(str::parse::<f64>)
        && (0.0..1e11).contains(&seconds)
    {
        return Ok(Wall((seconds * 1e3) as i64));
    }
    let compact = text.replace(" UTC", "Z").replace(" +", "+").replace(" -", "-");
    compact.parse::<Timestamp>().map(|time| Wall(time.as_millisecond())).map_err(|_| {
        let reason = if text.parse::<DateTime>().is_ok() { "has no time zone" } else { "is not a time" };
        format!("{text:?} {reason}; write 2026-11-20T14:03:07Z, \"2026-11-20 15:03:07+01:00\" or \"10m ago\"")
    })
}

pub(crate) fn before(time: Wall, period: Duration) -> Wall {
    Wall(time.0.saturating_sub(period.as_millis() as i64))
}

pub(crate) fn utc_date(time: Wall) -> Date {
    utc(time).date()
}

fn utc(time: Wall) -> DateTime {
    Offset::UTC.to_datetime(Timestamp::from_millisecond(time.0).unwrap_or_default())
}

/// A name that starts with `time`, so that names sort by it: `20261120T140307Z-9f2c41d0`.
pub(crate) fn new_id(time: Wall) -> Result<String, crate::Error> {
    let random = seawall_net::random::bytes().map_err(|fault| crate::Error::Refused(fault.to_string()))?;
    Ok(format!("{}-{:08x}", utc(time).strftime("%Y%m%dT%H%M%SZ"), u32::from_ne_bytes(random)))
}

/// The time in a name from [`new_id`], to the second.
pub(crate) fn of_id(id: &str) -> Option<Wall> {
    id.split_once('-')?.0.parse::<Timestamp>().ok().map(|time| Wall(time.as_millisecond()))
}

/// For `#[serde(with)]`: a time in RFC 3339.
pub(crate) mod rfc3339 {
    use super::{Deserialize, Deserializer, Serializer, Timestamp, Wall};

    pub(crate) fn serialize<S: Serializer>(time: &Wall, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(time)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Wall, D::Error> {
        let time = String::deserialize(deserializer)?.parse::<Timestamp>();
        time.map(|time| Wall(time.as_millisecond())).map_err(serde::de::Error::custom)
    }

    pub(crate) mod optional {
        use super::{Deserialize, Deserializer, Serializer, Wall};

        #[derive(serde::Serialize, Deserialize)]
        struct Time(#[serde(with = "super")] Wall);

        pub(crate) fn serialize<S: Serializer>(
            time: &Option<Wall>,
            serializer: S,
        ) -> Result<S::Ok, S::Error> {
            serde::Serialize::serialize(&time.map(Time), serializer)
        }

        pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
            deserializer: D,
        ) -> Result<Option<Wall>, D::Error> {
            Ok(Option::<Time>::deserialize(deserializer)?.map(|time| time.0))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_need_a_zone() {
        let (expected, now) = (Wall(1_795_183_387_000), Wall(1_795_183_987_000));
        for text in [
            "2026-11-20T14:03:07Z",
            "2026-11-20 14:03:07 UTC",
            "2026-11-20 15:03:07+01",
            "2026-11-20 09:03:07 -0500",
            "2026-11-20T15:03:07,000+01:00",
            "@1795183387",
            "10m ago",
            "10 minutes ago",
        ] {
            assert_eq!(parse(text, now), Ok(expected), "{text}");
        }
        assert!(parse("2026-11-20 14:03:07", now).unwrap_err().contains("no time zone"));
        assert!(parse("yesterday", now).unwrap_err().contains("not a time"));
        assert_eq!(of_id(&new_id(expected).unwrap()), Some(expected));
    }
}

//! Parses and formats human-readable durations: `"30s"`, `"1m30s"`, `"250ms"`.
//!
//! The syntax is Go's, as in Consul, Prometheus and Kubernetes: a sequence of numbers with units `ns us µs ms
//! s m h`, fractions allowed. A bare number is rejected, because `30` means seconds in one system and
//! milliseconds in another, and a timeout that is off by a factor of 1,000 does not fail at start-up.
//! Negative durations are rejected too.
//!
//! In a config struct, use `#[serde(with = "seawall_policy::duration")]`, or [`list`] for several. These also
//! accept `d` for 24 hours. [`parse`] does not, because it reads requests that must mean the same as in Consul.

use std::time::Duration;

use serde::{Deserialize, Deserializer, Serializer};

/// Units, longest first; [`format()`] uses them in this order.
const UNITS: [(&str, u128); 7] = [
    ("h", 3_600_000_000_000),
    ("m", 60_000_000_000),
    ("s", 1_000_000_000),
    ("ms", 1_000_000),
    ("us", 1_000),
    ("µs", 1_000),
    ("ns", 1),
];

const DAYS: (&str, u128) = ("d", period::DAY.as_nanos());

/// Fraction digits considered: finer than a nanosecond for every unit up to the hour.
const FRACTION_DIGITS_MAX: usize = 13;

/// An invalid duration. The message shows the input and valid examples.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{text:?} is not a duration: {reason}; write \"250ms\", \"30s\" or \"1m30s\" (units ns, us, ms, s, m, h)"
)]
pub struct ParseError {
    text: String,
    reason: &'static str,
}

/// Parses a duration, exact to the nanosecond. `"0"` needs no unit. The maximum is 584 years, the range of
/// [`Mono`](crate::Mono).
pub fn parse(text: &str) -> Result<Duration, ParseError> {
    parse_with(text, &[])
}

fn parse_with(text: &str, further_units: &[(&'static str, u128)]) -> Result<Duration, ParseError> {
    let fail = |reason| ParseError { text: text.to_owned(), reason };
    let mut rest = text.trim();
    match rest {
        "" => return Err(fail("it is empty")),
        "0" => return Ok(Duration::ZERO),
        _ if rest.starts_with('-') => return Err(fail("it is negative")),
        _ => {}
    }
    let mut nanos: u128 = 0;
    while !rest.is_empty() {
        let number_end = rest.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(rest.len());
        let (number, after) = rest.split_at(number_end);
        let unit_end = after.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(after.len());
        let (unit, after) = after.split_at(unit_end);
        if number.is_empty() {
            return Err(fail("a number is missing"));
        }
        if unit.is_empty() {
            return Err(fail("it has no unit"));
        }
        // Accept the Greek letter mu as well as the micro sign, as Go does.
        let unit = if unit == "μs" { "µs" } else { unit };
        let mut units = UNITS.iter().chain(further_units);
        let scale = units.find(|(name, _)| *name == unit).ok_or_else(|| fail("the unit is unknown"))?.1;
        let part = scaled(number, scale).ok_or_else(|| fail("the number is malformed or too large"))?;
        nanos = nanos.saturating_add(part);
        rest = after;
    }
    u64::try_from(nanos).map(Duration::from_nanos).map_err(|_| fail("it is longer than 584 years"))
}

/// `number` units of `scale` nanoseconds, rounded down to the nanosecond.
fn scaled(number: &str, scale: u128) -> Option<u128> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if whole.is_empty() && fraction.is_empty() {
        return None;
    }
    let whole = if whole.is_empty() { 0 } else { u128::from(whole.parse::<u64>().ok()?) };
    if fraction.contains('.') {
        return None;
    }
    let fraction = &fraction[..fraction.len().min(FRACTION_DIGITS_MAX)];
    let tail = match fraction.len() {
        0 => 0,
        digits => u128::from(fraction.parse::<u64>().ok()?) * scale / 10u128.pow(digits as u32),
    };
    Some(whole * scale + tail)
}

/// Formats a duration so that [`parse`] returns it exactly: whole units, largest first, `"0s"` for zero.
#[must_use]
pub fn format(duration: Duration) -> String {
    let mut nanos = duration.as_nanos();
    let mut text = String::new();
    for (unit, scale) in UNITS {
        if nanos >= scale {
            text.push_str(&format!("{}{unit}", nanos / scale));
            nanos %= scale;
        }
    }
    if text.is_empty() { "0s".to_owned() } else { text }
}

/// For `#[serde(with = "seawall_policy::duration")]`.
pub fn serialize<S: Serializer>(duration: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&format(*duration))
}

/// For `#[serde(with = "seawall_policy::duration")]`.
///
/// # Errors
/// [`ParseError`]'s message, located at the key in the file.
pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
    parse_with(&String::deserialize(deserializer)?, &[DAYS]).map_err(serde::de::Error::custom)
}

/// Lists of durations such as `["100ms", "2s"]`, with `#[serde(with = "seawall_policy::duration::list")]`.
pub mod list {
    use super::{DAYS, Deserialize, Deserializer, Duration, Serializer, format, parse_with};

    /// Serializes each duration with [`format()`].
    pub fn serialize<S: Serializer>(durations: &[Duration], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(durations.iter().map(|d| format(*d)))
    }

    /// Deserializes each duration like [`deserialize`](super::deserialize).
    ///
    /// # Errors
    /// [`ParseError`](super::ParseError)'s message for the first invalid one.
    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<Duration>, D::Error> {
        let texts = Vec::<String>::deserialize(deserializer)?;
        texts.iter().map(|text| parse_with(text, &[DAYS]).map_err(serde::de::Error::custom)).collect()
    }
}

/// Long durations, such as retention periods. For `#[serde(with = "seawall_policy::duration::period")]`.
pub mod period {
    use super::{Deserialize, Deserializer, Duration, Serializer};

    /// 24 hours.
    pub const DAY: Duration = Duration::from_secs(24 * 3600);
    /// The mean, so that seven years include their leap days.
    pub const YEAR: Duration = Duration::from_secs(24 * 3600 * 1461 / 4);

    /// Parses a duration, or a whole number of days (`7d`), weeks (`2w`) or years (`1y`).
    pub fn parse(text: &str) -> Result<Duration, String> {
        let in_units = |(suffix, unit): (char, Duration)| {
            Some(unit * text.trim().strip_suffix(suffix)?.parse::<u16>().ok()?.into())
        };
        let long = [('d', DAY), ('w', 7 * DAY), ('y', YEAR)].into_iter().find_map(in_units);
        long.or_else(|| super::parse(text).ok()).ok_or_else(|| {
            format!("{text:?} is not a period; write \"90m\", \"24h\", \"7d\", \"2w\" or \"1y\"")
        })
    }

    /// Writes whole years or days as such.
    pub fn serialize<S: Serializer>(period: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
        let in_units = |(suffix, unit): (char, Duration)| {
            let is_whole = *period >= unit && period.as_nanos().is_multiple_of(unit.as_nanos());
            is_whole.then(|| format!("{}{suffix}", period.as_secs() / unit.as_secs()))
        };
        let long = [('y', YEAR), ('d', DAY)].into_iter().find_map(in_units);
        serializer.serialize_str(&long.unwrap_or_else(|| super::format(*period)))
    }

    /// Reads what [`parse`] accepts.
    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Duration, D::Error> {
        parse(&String::deserialize(deserializer)?).map_err(serde::de::Error::custom)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_go_style_durations() {
        for (text, ms) in [
            ("30s", 30_000),
            ("1m30s", 90_000),
            ("1h0m0s", 3_600_000),
            ("250ms", 250),
            ("1.5s", 1_500),
            (".5m", 30_000),
            ("5m", 300_000),
            ("0", 0),
            ("0s", 0),
        ] {
            assert_eq!(parse(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        assert_eq!(parse("7ns"), Ok(Duration::from_nanos(7)));
        for micro in ["2us", "2µs", "2μs"] {
            assert_eq!(parse(micro), Ok(Duration::from_micros(2)));
        }
    }

    #[test]
    fn missing_unit_is_rejected_with_a_hint() {
        let message = parse("30").unwrap_err().to_string();
        assert!(
            message.contains("\"30\"") && message.contains("no unit") && message.contains("\"30s\""),
            "{message}"
        );
    }

    #[test]
    fn rejects_malformed_durations() {
        for text in [
            "",
            " ",
            "s",
            "-5s",
            "5 s",
            "5d",
            "1.2.3s",
            ".s",
            "1h30",
            "ms5",
            "99999999999999999999h",
            "9999999h",
        ] {
            assert!(parse(text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn formats_whole_units_largest_first() {
        assert_eq!(format(Duration::from_secs(3690)), "1h1m30s");
        assert_eq!(format(Duration::from_micros(1_500_000)), "1s500ms");
        assert_eq!(format(Duration::ZERO), "0s");
    }

    #[test]
    fn config_error_shows_the_invalid_value() {
        #[derive(Debug, serde::Deserialize)]
        struct Section {
            #[serde(with = "crate::duration")]
            wait: Duration,
            #[serde(with = "list")]
            schedule: Vec<Duration>,
        }
        let ok: Section = toml::from_str("wait = '2s'\nschedule = ['100ms', '2s']").unwrap();
        assert_eq!((ok.wait, ok.schedule[0]), (Duration::from_secs(2), Duration::from_millis(100)));
        let days: Section = toml::from_str("wait = '7d'\nschedule = ['1d12h']").unwrap();
        assert_eq!([days.wait, days.schedule[0]].map(format), ["168h", "36h"]);
        let error = toml::from_str::<Section>("wait = '2'\nschedule = []").unwrap_err().to_string();
        assert!(error.contains("wait = '2'") && error.contains("no unit"), "{error}");
    }

    proptest::proptest! {
        #[test]
        fn format_and_parse_round_trip(nanos: u64) {
            let duration = Duration::from_nanos(nanos);
            proptest::prop_assert_eq!(parse(&format(duration)), Ok(duration));
        }

        #[test]
        fn parse_never_panics(text in "[0-9.hmsunµ -]{0,40}") {
            let _ = parse(&text);
        }
    }
}

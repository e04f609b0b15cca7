//! Parses the timestamps and latencies of a trace.

use std::time::Duration;

use jiff::SignedDuration;
use jiff::fmt::temporal::Pieces;

use super::fields::Scalar;
use crate::duration;
use crate::time::UNIX_EPOCH;

/// A larger number (the year 5138 in seconds) must be in milliseconds, microseconds or nanoseconds.
const SECONDS_MAX: f64 = 1e11;
/// From this value on (1973), seconds are Unix time. Below it they are relative, which allows a three-year
/// trace.
const UNIX_SECONDS_MIN: f64 = 1e8;
/// Maximum latency. A longer one is usually in the wrong unit.
const LATENCY_MAX: Duration = Duration::from_secs(24 * 3600);

/// A call's start time in microseconds: finer than clock skew between machines, and still exact for a current
/// Unix time in `f64` seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Timestamp {
    pub(super) us: i64,
    /// Whether it is Unix time, as opposed to a relative time.
    pub(super) is_date: bool,
}

pub(super) fn parse_timestamp(value: &Scalar<'_>) -> Result<Timestamp, String> {
    let seconds = match value {
        Scalar::Number(seconds) => *seconds,
        Scalar::Text(text) => match text.parse() {
            Ok(seconds) => seconds,
            Err(_) => {
                return rfc3339(text).map(|us| Timestamp { us, is_date: true }).ok_or_else(|| {
                    format!("time: use RFC 3339 such as 2026-11-20T14:03:07.250Z, or seconds; got {text:?}")
                });
            }
        },
    };
    if !(0.0..SECONDS_MAX).contains(&seconds) {
        return Err(format!("time: use non-negative seconds (not milliseconds); got {seconds}"));
    }
    Ok(Timestamp { us: (seconds * 1e6).round() as i64, is_date: seconds >= UNIX_SECONDS_MIN })
}

/// Parses a latency: a number in the unit of its column name (`unit_ns` nanoseconds each), or text with its
/// own unit.
pub(super) fn parse_latency(value: &Scalar<'_>, unit_ns: Option<f64>) -> Result<Duration, String> {
    let number = match value {
        Scalar::Number(number) => Some(*number),
        Scalar::Text(text) => text.parse().ok(),
    };
    let latency = match (number, unit_ns, value) {
        (None, _, Scalar::Text(text)) => duration::parse(text).map_err(|e| format!("latency: {e}"))?,
        (Some(0.0), _, _) => Duration::ZERO,
        (Some(number), Some(unit), _) if number > 0.0 && number.is_finite() => {
            Duration::from_nanos((number * unit).round() as u64)
        }
        (Some(number), None, _) if number > 0.0 => {
            return Err(format!(
                "latency: {number} has no unit; name the key latency_ms, or write \"{number}ms\""
            ));
        }
        _ => return Err("latency: use a non-negative number, such as 12.5".to_owned()),
    };
    if latency > LATENCY_MAX {
        let latency = duration::format(latency);
        return Err(format!("latency: {latency} is more than a day; is the unit right?"));
    }
    Ok(latency)
}

/// Parses `2026-11-20T14:03:07.250Z` to Unix microseconds. Accepts a space for the T and an offset for the Z.
fn rfc3339(text: &str) -> Option<i64> {
    let pieces = Pieces::parse(text).ok()?;
    let local = pieces.date().to_datetime(pieces.time()?).duration_since(UNIX_EPOCH);
    let offset = SignedDuration::from_secs(pieces.to_numeric_offset()?.seconds().into());
    i64::try_from((local - offset).as_micros()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Wall;

    fn us(text: &str) -> Option<i64> {
        parse_timestamp(&Scalar::Text(text.into())).ok().map(|m| m.us)
    }

    #[test]
    fn timestamp_formats_parse_to_the_same_value() {
        for text in [
            "1795201387.25",
            "2026-11-20T19:03:07.250Z",
            "2026-11-20 19:03:07.25z",
            "2026-11-20T20:03:07.25+01:00",
            "2026-11-20T13:33:07.2500009-0530",
        ] {
            assert_eq!(us(text), Some(1_795_201_387_250_000), "{text}");
        }
        assert_eq!(us("2000-02-29T00:00:00Z"), Some(951_782_400_000_000));
        assert_eq!(us("59.9"), Some(59_900_000));
        assert!(!parse_timestamp(&Scalar::Number(59.9)).unwrap().is_date);
        assert!(parse_timestamp(&Scalar::Number(1_795_201_387.0)).unwrap().is_date);
    }

    #[test]
    fn invalid_timestamps_are_rejected_with_a_hint() {
        for text in [
            "",
            "now",
            "-1",
            "1795201387250",
            "NaN",
            "inf",
            "2026-11-20",
            "2026-11-20T19:03:07",
            "2026-13-20T19:03:07Z",
            "2026-11-20T24:03:07Z",
            "2026-11-20T19:03:07.Z",
            "2026-11-20T19:03:07+1",
            "20-11-2026T19:03:07Z",
            "2026-11-20T19:03:07Z05:00",
            "2026-02-30T19:03:07Z",
            "2026-02-29T19:03:07Z",
            "2026-11-31T19:03:07Z",
        ] {
            let error = parse_timestamp(&Scalar::Text(text.into())).unwrap_err();
            assert!(error.contains("use"), "{text}: {error}");
        }
    }

    #[test]
    fn latency_unit_comes_from_name_or_value() {
        let ms = Duration::from_millis;
        assert_eq!(parse_latency(&Scalar::Number(12.5), Some(1e6)), Ok(Duration::from_micros(12_500)));
        assert_eq!(parse_latency(&Scalar::Text("12".into()), Some(1e9)), Ok(ms(12_000)));
        assert_eq!(parse_latency(&Scalar::Text("12ms".into()), None), Ok(ms(12)));
        assert_eq!(parse_latency(&Scalar::Text("12ms".into()), Some(1e9)), Ok(ms(12)));
        assert_eq!(parse_latency(&Scalar::Number(0.0), None), Ok(Duration::ZERO));
        for (value, unit, expected) in [
            (Scalar::Number(12.0), None, "latency_ms"),
            (Scalar::Number(-1.0), Some(1e6), "non-negative"),
            (Scalar::Number(f64::NAN), Some(1e6), "non-negative"),
            (Scalar::Number(1.7e12), Some(1e6), "is the unit right"),
            (Scalar::Text("soon".into()), Some(1e6), "250ms"),
        ] {
            let error = parse_latency(&value, unit).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    proptest::proptest! {
        #[test]
        fn wall_clock_output_round_trips(ms in 0_i64..253_402_300_800_000) {
            proptest::prop_assert_eq!(rfc3339(&Wall(ms).to_string()), Some(ms * 1000));
        }
    }
}

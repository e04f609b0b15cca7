//! Parses and formats rates: `"20/s"`, `"600/m"`, `"10/h"`.
//!
//! The unit is preserved, so a configured `600/m` is not displayed as `10/s`. Fractions are rejected: write
//! `30/m` for `0.5/s`.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The highest rate. Its interval is 1,000 ns, so rounding to whole nanoseconds costs at most 0.1 %.
const PER_SECOND_MAX: u32 = 1_000_000;

/// Maximum input length. The longest valid rate has 12 characters.
const TEXT_MAX: usize = 16;

/// A count per unit of time: at least 1 per unit, at most 1,000,000 per second.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Rate {
    count: u32,
    per: Per,
}

/// The unit of time of a [`Rate`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Per {
    /// `/s`
    Second,
    /// `/m`
    Minute,
    /// `/h`
    Hour,
}

/// An invalid rate. The message shows the input and valid examples.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not a rate: {reason}; write \"20/s\", \"600/m\" or \"10/h\"")]
pub struct ParseError {
    text: String,
    reason: &'static str,
}

impl Per {
    const ALL: [Per; 3] = [Per::Second, Per::Minute, Per::Hour];

    fn seconds(self) -> u32 {
        match self {
            Per::Second => 1,
            Per::Minute => 60,
            Per::Hour => 3_600,
        }
    }

    fn symbol(self) -> &'static str {
        match self {
            Per::Second => "s",
            Per::Minute => "m",
            Per::Hour => "h",
        }
    }

    /// The unit in a sentence: "20 requests a second".
    pub(super) fn words(self) -> &'static str {
        match self {
            Per::Second => "a second",
            Per::Minute => "a minute",
            Per::Hour => "an hour",
        }
    }

    fn count_max(self) -> u32 {
        PER_SECOND_MAX * self.seconds()
    }
}

impl Rate {
    /// `count` per unit, clamped to at least 1 per unit and at most 1,000,000 per second.
    #[must_use]
    pub fn new(count: u32, per: Per) -> Rate {
        Rate { count: count.clamp(1, per.count_max()), per }
    }

    /// The count per unit.
    #[must_use]
    pub fn count(self) -> u32 {
        self.count
    }

    /// The unit.
    #[must_use]
    pub fn per(self) -> Per {
        self.per
    }

    /// Nanoseconds between requests, rounded up so that the configured rate is never exceeded.
    pub(crate) fn interval_ns(self) -> u64 {
        (u64::from(self.per.seconds()) * 1_000_000_000).div_ceil(u64::from(self.count))
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.count, self.per.symbol())
    }
}

impl FromStr for Rate {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Rate, ParseError> {
        let fail = |reason| ParseError { text: text.chars().take(TEXT_MAX).collect(), reason };
        if text.len() > TEXT_MAX {
            return Err(fail("it is too long"));
        }
        let (count, unit) = text.trim().split_once('/').ok_or_else(|| fail("it has no unit of time"))?;
        let per = Per::ALL.into_iter().find(|per| per.symbol() == unit);
        let per = per.ok_or_else(|| fail("the unit must be s, m or h"))?;
        if count.is_empty() || !count.bytes().all(|b| b.is_ascii_digit()) {
            return Err(fail("the count is not a whole number"));
        }
        match count.parse() {
            Ok(0) => Err(fail("the count must be at least 1")),
            Ok(count) if count <= per.count_max() => Ok(Rate { count, per }),
            _ => Err(fail("it is more than 1000000 a second")),
        }
    }
}

impl TryFrom<String> for Rate {
    type Error = ParseError;

    fn try_from(text: String) -> Result<Rate, ParseError> {
        text.parse()
    }
}

impl From<Rate> for String {
    fn from(rate: Rate) -> String {
        rate.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_rates_into_intervals() {
        for (text, ns) in [("20/s", 50_000_000), ("600/m", 100_000_000), ("10/h", 360_000_000_000)] {
            let rate: Rate = text.parse().unwrap();
            assert_eq!((rate.interval_ns(), rate.to_string().as_str()), (ns, text));
        }
    }

    #[test]
    fn interval_is_rounded_up() {
        assert_eq!(Rate::new(3, Per::Second).interval_ns(), 333_333_334);
        assert_eq!(Rate::new(999_999, Per::Second).interval_ns(), 1_001);
    }

    #[test]
    fn invalid_rate_is_rejected_with_a_hint() {
        for (text, reason) in [
            ("", "no unit"),
            ("20", "no unit"),
            ("20/", "must be s, m or h"),
            ("20/d", "must be s, m or h"),
            ("20/S", "must be s, m or h"),
            ("20/s/s", "must be s, m or h"),
            ("/s", "not a whole number"),
            ("-1/s", "not a whole number"),
            ("+1/s", "not a whole number"),
            ("0.5/s", "not a whole number"),
            ("1 /s", "not a whole number"),
            ("0/s", "at least 1"),
            ("1000001/s", "more than"),
            ("3600000001/h", "more than"),
            ("99999999999/h", "more than"),
            ("00000000000000020/s", "too long"),
        ] {
            let message = text.parse::<Rate>().unwrap_err().to_string();
            assert!(message.contains(reason) && message.contains("\"600/m\""), "{text}: {message}");
        }
    }

    #[test]
    fn out_of_range_count_is_clamped() {
        assert_eq!(Rate::new(0, Per::Hour).to_string(), "1/h");
        assert_eq!(Rate::new(u32::MAX, Per::Minute).to_string(), "60000000/m");
    }

    proptest::proptest! {
        #[test]
        fn format_and_parse_round_trip(count: u32, unit in 0usize..3) {
            let rate = Rate::new(count, Per::ALL[unit]);
            proptest::prop_assert_eq!(rate.to_string().parse(), Ok(rate));
        }

        #[test]
        fn parse_never_panics(text in "[0-9/smhµ .-]{0,20}") {
            let _ = text.parse::<Rate>();
        }
    }
}

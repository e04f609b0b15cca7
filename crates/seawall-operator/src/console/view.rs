//! Badges and numbers, as all pages show them.

use std::fmt::{self, Display};

use askama::filters::HtmlSafe;
use percent_encoding::{NON_ALPHANUMERIC, PercentEncode, utf8_percent_encode};
use seawall_net::page::{Escaped, Thousands};
use seawall_policy::Wall;
use serde_json::Value;

use crate::collect::Health;

/// From best to worst. Each has a symbol as well as a colour.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Tone {
    /// Neither good nor bad; has no symbol.
    Plain,
    Good,
    Unknown,
    Warn,
    Bad,
}

impl Tone {
    pub(super) fn of(health: Health) -> Tone {
        match health {
            Health::Ready => Tone::Good,
            Health::Unknown => Tone::Unknown,
            Health::Degraded | Health::Draining => Tone::Warn,
            Health::NotReady | Health::Down => Tone::Bad,
        }
    }

    pub(super) fn badge(self, text: impl Into<String>) -> Badge {
        Badge { tone: self, text: text.into() }
    }
}

/// The CSS class.
impl Display for Tone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(["plain", "good", "unknown", "warn", "bad"][*self as usize])
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Badge {
    pub(super) tone: Tone,
    pub(super) text: String,
}

impl Display for Badge {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, r#"<span class="badge mark {}">{}</span>"#, self.tone, Escaped(&self.text))
    }
}

impl HtmlSafe for Badge {}

/// Text in which backticks mark code.
pub(super) struct Prose<'a>(pub(super) &'a str);

impl Display for Prose<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.split('`').enumerate().try_for_each(|(index, part)| match index % 2 {
            0 => Escaped(part).fmt(f),
            _ => write!(f, "<code>{}</code>", Escaped(part)),
        })
    }
}

impl HtmlSafe for Prose<'_> {}

pub(super) fn health(health: &Health) -> Badge {
    Tone::of(*health).badge(health.as_str())
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Unit {
    Count,
    PerSecond,
    Ratio,
    Seconds,
}

impl Unit {
    pub(super) fn format(self, value: f64) -> String {
        match self {
            Unit::Count => number(&value),
            Unit::PerSecond => format!("{}/s", number(&value)),
            Unit::Ratio => format!("{}%", number(&(value * 100.0))),
            Unit::Seconds if value < 1.0 => format!("{} ms", number(&(value * 1000.0))),
            Unit::Seconds => format!("{} s", number(&value)),
        }
    }

    /// A dash stands for no value, which is not zero.
    pub(super) fn or_dash(self, value: Option<f64>) -> String {
        value.map_or_else(|| "–".to_owned(), |value| self.format(value))
    }
}

/// Two or three significant digits.
pub(super) fn number(value: &f64) -> String {
    let decimals = match value.abs() {
        _ if *value >= 100.0 => return Thousands(value.round() as u64).to_string(),
        1.0.. => 1,
        size if size > 0.0 && size < 0.005 => return "<0.01".to_owned(),
        _ => 2,
    };
    format!("{value:.decimals$}").trim_end_matches('0').trim_end_matches('.').to_owned()
}

/// Such as "1 host" and "3 hosts".
pub(super) fn count(number: usize, noun: &str) -> String {
    format!("{} {noun}{}", Thousands(number as u64), if number == 1 { "" } else { "s" })
}

/// A duration in its largest unit.
pub(super) fn age(seconds: i64) -> String {
    match seconds.max(0) {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7200 => format!("{} min", seconds / 60),
        seconds @ ..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    }
}

pub(super) fn time_of_day(at: Wall) -> String {
    format!("{} UTC", at.to_string().get(11..19).unwrap_or_default())
}

/// For one segment of a path, or a value in a query.
pub(super) fn encoded(text: &str) -> PercentEncode<'_> {
    utf8_percent_encode(text, NON_ALPHANUMERIC)
}

pub(super) fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_short_and_never_round_to_zero() {
        let shown = [0.0, 0.001, 0.25, 1.04, 10.0, 99.96, 1234.5, -20.0].map(|value| number(&value));
        assert_eq!(shown, ["0", "<0.01", "0.25", "1", "10", "100", "1,235", "-20"]);
        assert_eq!([0.0042, 2.5].map(|value| Unit::Seconds.format(value)), ["4.2 ms", "2.5 s"]);
    }
}

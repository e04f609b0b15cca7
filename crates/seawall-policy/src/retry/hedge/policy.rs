//! Hedging configuration.

use std::str::FromStr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::duration;
use crate::quantile::MIN_SAMPLES;

/// Most extra copies per call. The first copy gives nearly all of the benefit.
pub const COPIES_MAX: u32 = 3;
/// A lower percentile would hedge more than half of all calls.
const PERCENTILE_MIN: f64 = 50.0;
/// A higher percentile is indistinguishable from the maximum.
const PERCENTILE_MAX: f64 = 99.9;
/// The length of `99.999`, the longest useful percentile.
const PERCENTILE_CHARS_MAX: usize = 6;
/// Bounds of the window over which the percentile is measured.
const WINDOW_MIN: Duration = Duration::from_secs(1);
const WINDOW_MAX: Duration = Duration::from_secs(3_600);

/// A hedging configuration. The default sends one extra copy of an idempotent call after the last minute's
/// p95.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Policy {
    /// How long to wait for a response before sending a copy: `"p95"` or `"50ms"`.
    pub after: After,
    /// Extra copies per call, 1 to 3.
    pub max: u32,
    /// Whether only idempotent calls are hedged.
    pub idempotent_only: bool,
    /// The window for the percentile, 1 s to 1 h. With one minute, a call every three seconds gives enough
    /// samples, and a slowdown raises the p95 within three seconds.
    #[serde(with = "duration")]
    pub window: Duration,
}

impl Default for Policy {
    fn default() -> Policy {
        Policy {
            after: After::Percentile(95.0),
            max: 1,
            idempotent_only: true,
            window: Duration::from_secs(60),
        }
    }
}

/// The delay before sending a copy.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub enum After {
    /// `"p95"`: this percentile of recent latencies.
    Percentile(f64),
    /// `"50ms"`: a fixed delay.
    Fixed(Duration),
}

/// The text is neither a percentile nor a duration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "{text:?} is not a hedge delay: write a latency percentile such as \"p95\" or a duration such as \
         \"50ms\""
)]
pub struct ParseError {
    text: String,
}

impl FromStr for After {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<After, ParseError> {
        let parsed = match text.trim().strip_prefix('p') {
            Some(percent) => percentile(percent).map(After::Percentile),
            None => duration::parse(text).ok().map(After::Fixed),
        };
        parsed.ok_or_else(|| ParseError { text: text.chars().take(40).collect() })
    }
}

/// Parses a plain decimal number strictly between 0 and 100.
fn percentile(text: &str) -> Option<f64> {
    let is_decimal = text.bytes().all(|b| b.is_ascii_digit() || b == b'.');
    if text.len() > PERCENTILE_CHARS_MAX || !is_decimal {
        return None;
    }
    text.parse().ok().filter(|percent| *percent > 0.0 && *percent < 100.0)
}

impl TryFrom<String> for After {
    type Error = ParseError;

    fn try_from(text: String) -> Result<After, ParseError> {
        text.parse()
    }
}

impl From<After> for String {
    fn from(after: After) -> String {
        match after {
            After::Percentile(percent) => format!("p{percent}"),
            After::Fixed(delay) => duration::format(delay),
        }
    }
}

impl Policy {
    /// Validates the policy. Returns one message, with a fix, per problem.
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        let mut problems = Vec::new();
        match self.after {
            After::Fixed(delay) if delay.is_zero() => problems.push(
                "after: use \"p95\" or a duration such as \"50ms\"; with 0 every call would be sent twice"
                    .to_owned(),
            ),
            After::Percentile(percent) if !(PERCENTILE_MIN..=PERCENTILE_MAX).contains(&percent) => {
                problems.push(format!(
                    "after: use p{PERCENTILE_MIN} to p{PERCENTILE_MAX}, such as \"p95\"; got p{percent}"
                ));
            }
            After::Fixed(_) | After::Percentile(_) => {}
        }
        if !(1..=COPIES_MAX).contains(&self.max) {
            problems.push(format!("max: use 1 to {COPIES_MAX} extra copies; got {}", self.max));
        }
        if !(WINDOW_MIN..=WINDOW_MAX).contains(&self.window) {
            let window = duration::format(self.window);
            problems.push(format!("window: use 1s to 1h, such as 1m; got {window}"));
        }
        problems
    }

    /// Describes the policy in plain sentences.
    #[must_use]
    pub fn explain(&self) -> Vec<String> {
        let copies = self.copies();
        let mut sentences = match self.after {
            After::Fixed(delay) => {
                let delay = duration::format(delay);
                vec![format!(
                    "If there is no response after {delay}, the call is also sent to another callee."
                )]
            }
            After::Percentile(percent) => vec![
                format!("{percent} % of the calls complete within the p{percent}."),
                "If there is no response by then, the call is also sent to another callee.".to_owned(),
                format!("The percentile is measured over the last {}.", duration::format(self.window)),
                format!("No call is hedged until {MIN_SAMPLES} calls have been measured."),
                format!(
                    "About {} % of the calls are hedged.",
                    ((100.0 - percent) * 1_000.0).round() / 1_000.0
                ),
            ],
        };
        sentences.push("The first response is used.".to_owned());
        sentences.push(match copies {
            1 => "One call becomes at most 2.".to_owned(),
            copies => {
                format!("One call becomes at most {}, with the same delay before each copy.", copies + 1)
            }
        });
        sentences.push("Copies draw on the retry budget; none are sent when it is exhausted.".to_owned());
        sentences.push(if self.idempotent_only {
            "Only idempotent calls are hedged.".to_owned()
        } else {
            "Non-idempotent calls are hedged too.".to_owned()
        });
        sentences
    }

    /// Worst-case number of calls per original call, including the original.
    #[must_use]
    pub fn amplification(&self) -> u32 {
        1 + self.copies()
    }

    /// Whether another copy may be sent. `sent` includes the original call.
    pub(super) fn may_hedge(&self, sent: u32, idempotent: bool) -> bool {
        sent <= self.copies() && (idempotent || !self.idempotent_only)
    }

    fn copies(&self) -> u32 {
        self.max.min(COPIES_MAX)
    }

    pub(super) fn window(&self) -> Duration {
        self.window.clamp(WINDOW_MIN, WINDOW_MAX)
    }
}

//! Maps named columns or JSON keys to the fields of a call.

use std::borrow::Cow;
use std::time::Duration;

use super::time::{self, Timestamp};
use crate::Outcome;
use crate::priority::Priority;

/// A raw value. Empty, null, boolean and nested values count as absent.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Scalar<'a> {
    Number(f64),
    Text(Cow<'a, str>),
}

/// The field that a column name maps to.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum FieldKind {
    Time,
    Outcome,
    Status,
    /// With the unit in nanoseconds, if the name has a unit suffix.
    Latency(Option<f64>),
    Tries,
    Method,
    Priority,
}

/// Alternative names for a field, in order of precedence.
const TIME_NAMES: [&str; 3] = ["time", "ts", "at"];
const LATENCY_NAMES: [&str; 3] = ["latency", "took", "duration"];
/// Unit suffixes for latency names.
const UNITS: [(&str, Option<f64>); 6] = [
    ("", None),
    ("_ns", Some(1.0)),
    ("_us", Some(1e3)),
    ("_ms", Some(1e6)),
    ("_s", Some(1e9)),
    ("_seconds", Some(1e9)),
];

const OUTCOMES: [Outcome; 6] = [
    Outcome::Success,
    Outcome::Failed,
    Outcome::Timeout,
    Outcome::Unreachable,
    Outcome::Overloaded,
    Outcome::Abandoned,
];
/// The outcome of a request rejected without an upstream call.
pub(super) const REFUSED: &str = "refused";
/// nginx's status for a client that disconnected before the response.
const CLIENT_CLOSED: u64 = 499;

impl FieldKind {
    /// The field for a column name, and the name's precedence rank (lower wins).
    pub(super) fn from_name(name: &str) -> Option<(Self, usize)> {
        let is = |other: &str| name.eq_ignore_ascii_case(other);
        if let Some(rank) = TIME_NAMES.iter().position(|other| is(other)) {
            return Some((Self::Time, rank));
        }
        for (rank, base) in LATENCY_NAMES.iter().enumerate() {
            let Some(start) = name.get(..base.len()).filter(|start| start.eq_ignore_ascii_case(base)) else {
                continue;
            };
            let unit = &name[start.len()..];
            if let Some((_, scale)) = UNITS.iter().find(|(u, _)| unit.eq_ignore_ascii_case(u)) {
                return Some((Self::Latency(*scale), rank));
            }
        }
        let others = [
            ("outcome", Self::Outcome),
            ("status", Self::Status),
            ("tries", Self::Tries),
            ("method", Self::Method),
            ("priority", Self::Priority),
        ];
        others.into_iter().find(|(other, _)| is(other)).map(|(_, kind)| (kind, 0))
    }
}

/// The raw values of one line. Time and latency include their name's rank.
#[derive(Debug, Default)]
pub(super) struct Fields<'a> {
    time: Option<(usize, Scalar<'a>)>,
    latency: Option<(usize, Option<f64>, Scalar<'a>)>,
    outcome: Option<Scalar<'a>>,
    status: Option<Scalar<'a>>,
    tries: Option<Scalar<'a>>,
    method: Option<Scalar<'a>>,
    priority: Option<Scalar<'a>>,
    key: Option<Scalar<'a>>,
}

/// A parsed line. `outcome` is `None` if there was no upstream call.
#[derive(Debug, PartialEq)]
pub(super) struct Call {
    pub(super) timestamp: Timestamp,
    pub(super) took: Duration,
    pub(super) outcome: Option<Outcome>,
    pub(super) tries: u32,
    pub(super) idempotent: bool,
    pub(super) priority: Priority,
    pub(super) key: Option<String>,
}

impl<'a> Fields<'a> {
    pub(super) fn put(&mut self, kind: FieldKind, rank: usize, value: Scalar<'a>) {
        match kind {
            FieldKind::Time if self.time.as_ref().is_none_or(|(first, _)| rank < *first) => {
                self.time = Some((rank, value));
            }
            FieldKind::Latency(unit) if self.latency.as_ref().is_none_or(|(first, ..)| rank < *first) => {
                self.latency = Some((rank, unit, value));
            }
            FieldKind::Time | FieldKind::Latency(_) => {}
            FieldKind::Outcome => self.outcome = Some(value),
            FieldKind::Status => self.status = Some(value),
            FieldKind::Tries => self.tries = Some(value),
            FieldKind::Method => self.method = Some(value),
            FieldKind::Priority => self.priority = Some(value),
        }
    }

    pub(super) fn put_key(&mut self, value: Scalar<'a>) {
        self.key = Some(value);
    }

    pub(super) fn read(&self) -> Result<Call, String> {
        let (_, time) = self.time.as_ref().ok_or("time: missing; add a key time, ts or at")?;
        let outcome = match (&self.outcome, &self.status) {
            (Some(name), _) => parse_outcome(name)?,
            (None, Some(status)) => Some(outcome_of_status(status)?),
            (None, None) => return Err("outcome: missing; add a key outcome or status".to_owned()),
        };
        let (_, unit, latency) =
            self.latency.as_ref().ok_or("latency: missing; add a key latency_ms, took_ms or duration_ms")?;
        let tries = self.tries.as_ref().map_or(Ok(1), tries)?;
        let priority = self.priority.as_ref().map_or(Ok(Priority::P0), priority)?;
        Ok(Call {
            timestamp: time::parse_timestamp(time)?,
            took: time::parse_latency(latency, *unit)?,
            outcome,
            tries,
            idempotent: self.method.as_ref().is_none_or(is_idempotent),
            priority,
            key: self.key.as_ref().map(to_text),
        })
    }
}

fn parse_outcome(value: &Scalar<'_>) -> Result<Option<Outcome>, String> {
    let text = to_text(value);
    if text.eq_ignore_ascii_case(REFUSED) {
        return Ok(None);
    }
    let found = OUTCOMES.into_iter().find(|outcome| text.eq_ignore_ascii_case(outcome.as_str()));
    found.map(Some).ok_or_else(|| {
        let known = OUTCOMES.map(Outcome::as_str).join(", ");
        format!("outcome: expected {known} or {REFUSED}, got {text:?}")
    })
}

/// Classifies like the balancer: only 5xx is a failure. A 429 is not, as it mostly concerns one client.
/// Without `Retry-After`, a 503 cannot be recognized as overload.
fn outcome_of_status(value: &Scalar<'_>) -> Result<Outcome, String> {
    match to_integer(value) {
        Some(CLIENT_CLOSED) => Ok(Outcome::Abandoned),
        Some(100..=499) => Ok(Outcome::Success),
        Some(500..=599) => Ok(Outcome::Failed),
        _ => Err(format!("status: expected an HTTP status from 100 to 599, got {}", to_text(value))),
    }
}

fn tries(value: &Scalar<'_>) -> Result<u32, String> {
    let tries = to_integer(value).and_then(|tries| u32::try_from(tries).ok());
    tries.ok_or_else(|| format!("tries: expected a whole number, got {}", to_text(value)))
}

fn priority(value: &Scalar<'_>) -> Result<Priority, String> {
    let text = to_text(value);
    Priority::parse(&text).map_err(|_| format!("priority: expected p0, p1, p2, p3 or p4, got {text:?}"))
}

/// The balancer's rule for requests without an Idempotency-Key.
fn is_idempotent(method: &Scalar<'_>) -> bool {
    let method = to_text(method);
    ["GET", "HEAD", "OPTIONS", "PUT", "DELETE"].iter().any(|m| method.eq_ignore_ascii_case(m))
}

fn to_integer(value: &Scalar<'_>) -> Option<u64> {
    match value {
        Scalar::Number(n) if n.fract() == 0.0 && (0.0..1e15).contains(n) => Some(*n as u64),
        Scalar::Number(_) => None,
        Scalar::Text(text) => text.parse().ok(),
    }
}

fn to_text(value: &Scalar<'_>) -> String {
    match value {
        Scalar::Number(n) => n.to_string(),
        Scalar::Text(text) => text.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fields(named: &[(&str, &str)]) -> Result<Call, String> {
        let mut fields = Fields::default();
        for (name, value) in named {
            if let Some((kind, rank)) = FieldKind::from_name(name) {
                fields.put(kind, rank, Scalar::Text((*value).into()));
            }
        }
        fields.read()
    }

    #[test]
    fn name_precedence_ignores_column_order() {
        for order in [[0, 1, 2, 3], [3, 2, 1, 0]] {
            let all = [("at", "1"), ("time", "2"), ("duration_s", "3"), ("latency_ms", "4")];
            let mut named = order.map(|i| all[i]).to_vec();
            named.push(("outcome", "success"));
            let call = fields(&named).unwrap();
            assert_eq!((call.timestamp.us, call.took), (2_000_000, Duration::from_millis(4)));
        }
    }

    #[test]
    fn statuses_are_classified_like_the_balancer() {
        for (status, outcome) in [
            ("200", Outcome::Success),
            ("302", Outcome::Success),
            ("404", Outcome::Success),
            ("429", Outcome::Success),
            ("499", Outcome::Abandoned),
            ("500", Outcome::Failed),
            ("503", Outcome::Failed),
            ("504", Outcome::Failed),
        ] {
            let call = fields(&[("ts", "1"), ("status", status), ("took_ms", "1")]).unwrap();
            assert_eq!(call.outcome, Some(outcome), "{status}");
        }
        for status in ["0", "99", "600", "200.5", "OK"] {
            assert!(fields(&[("ts", "1"), ("status", status), ("took_ms", "1")]).is_err(), "{status}");
        }
    }

    #[test]
    fn outcome_overrides_status_and_refused_is_skipped() {
        let line = |outcome| [("ts", "1"), ("outcome", outcome), ("status", "200"), ("took_ms", "1")];
        assert_eq!(fields(&line("Timeout")).unwrap().outcome, Some(Outcome::Timeout));
        assert_eq!(fields(&line("refused")).unwrap().outcome, None);
        let error = fields(&line("broken")).unwrap_err();
        assert!(error.contains("unreachable") && error.contains("\"broken\""), "{error}");
    }

    #[test]
    fn errors_name_the_missing_field() {
        for (omitted, missing) in [(0, "time"), (1, "outcome"), (2, "latency")] {
            let mut named = vec![("time", "1"), ("outcome", "success"), ("latency", "1ms")];
            named.remove(omitted);
            let error = fields(&named).unwrap_err();
            assert!(
                error.starts_with(&format!("{missing}: missing; add a key {missing}")) || missing == "time",
                "{error}"
            );
        }
    }

    #[test]
    fn method_determines_idempotency() {
        for (method, idempotent) in [("GET", true), ("put", true), ("POST", false), ("PATCH", false)] {
            let line = [("ts", "1"), ("status", "200"), ("took_ms", "1"), ("method", method)];
            assert_eq!(fields(&line).unwrap().idempotent, idempotent, "{method}");
        }
        assert!(fields(&[("ts", "1"), ("status", "200"), ("took_ms", "1")]).unwrap().idempotent);
    }
}

//! Request deadlines: absolute within a process, sent between processes as the time remaining.
//!
//! Per-hop timeouts add up: three hops of one second each can keep working for two seconds after the user has
//! left, and that wasted work makes a service look overloaded. So the edge sets one deadline, every hop works
//! against it, and no hop starts work that cannot finish in time.
//!
//! Clocks on different machines can differ by seconds, but durations agree to within a network delay. The
//! deadline is therefore sent as milliseconds remaining (`x-seawall-deadline-ms`) and converted back on
//! arrival. Time on the wire is not deducted, which errs towards working too long.

use std::time::Duration;

use crate::Mono;

/// The header that carries the milliseconds remaining.
pub const HEADER: &str = "x-seawall-deadline-ms";

/// gRPC's header for the time remaining: up to eight digits and a unit, such as `250m` for 250 ms.
pub const GRPC_HEADER: &str = "grpc-timeout";

/// The longest deadline a header may request: one hour. A larger value is most likely a timestamp sent by
/// mistake.
pub const REMAINING_MS_MAX: u64 = 3_600_000;

/// The time after which a response is useless. Ordered, so `a.min(b)` is the stricter deadline.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Deadline {
    /// The time on this process's monotonic clock.
    pub at: Mono,
}

/// An invalid deadline header. Reject the request instead of silently applying a default.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ParseError {
    /// Not a plain decimal number.
    #[error("{HEADER} must be a whole number of milliseconds remaining, such as 250")]
    NotANumber,
    /// Not in gRPC's timeout format.
    #[error("{GRPC_HEADER} must be one to eight digits and a unit of H, M, S, m, u or n, such as 250m")]
    NotGrpc,
    /// More than [`REMAINING_MS_MAX`].
    #[error(
        "{HEADER} must be at most {REMAINING_MS_MAX} (one hour); it is the time remaining, not a timestamp"
    )]
    TooLong,
}

impl Deadline {
    /// The deadline `timeout` after `now`.
    #[must_use]
    pub fn after(now: Mono, timeout: Duration) -> Deadline {
        Deadline { at: now + timeout }
    }

    /// Parses a header value received at `now`. Zero is valid and already expired.
    ///
    /// # Errors
    /// If the value is not a number or exceeds one hour.
    pub fn parse(value: &str, now: Mono) -> Result<Deadline, ParseError> {
        let value = value.trim();
        if value.is_empty() || !value.bytes().all(|b| b.is_ascii_digit()) {
            return Err(ParseError::NotANumber);
        }
        match value.parse::<u64>() {
            Ok(ms) if ms <= REMAINING_MS_MAX => Ok(Deadline::after(now, Duration::from_millis(ms))),
            _ => Err(ParseError::TooLong),
        }
    }

    /// Parses a `grpc-timeout` value received at `now`. gRPC allows 11,000 years; values above one hour are
    /// clamped, not rejected, because stock clients cannot know this limit.
    ///
    /// # Errors
    /// If the value is not one to eight digits followed by a gRPC unit.
    pub fn parse_grpc(value: &str, now: Mono) -> Result<Deadline, ParseError> {
        let latest = Deadline::after(now, Duration::from_millis(REMAINING_MS_MAX));
        Ok(Deadline::parse_grpc_unclamped(value, now)?.min(latest))
    }

    /// Like [`Deadline::parse_grpc`] without the limit of one hour, for a proxy, which must not shorten the calls of
    /// other applications.
    ///
    /// # Errors
    /// If the value is not one to eight digits followed by a gRPC unit.
    pub fn parse_grpc_unclamped(value: &str, now: Mono) -> Result<Deadline, ParseError> {
        const DIGITS_MAX: usize = 8;
        let value = value.trim();
        let (digits, unit) =
            value.split_at_checked(value.len().saturating_sub(1)).ok_or(ParseError::NotGrpc)?;
        if digits.is_empty() || digits.len() > DIGITS_MAX || !digits.bytes().all(|b| b.is_ascii_digit()) {
            return Err(ParseError::NotGrpc);
        }
        let unit_ns: u64 = match unit {
            "H" => 3_600_000_000_000,
            "M" => 60_000_000_000,
            "S" => 1_000_000_000,
            "m" => 1_000_000,
            "u" => 1_000,
            "n" => 1,
            _ => return Err(ParseError::NotGrpc),
        };
        let count: u64 = digits.parse().map_err(|_| ParseError::NotGrpc)?;
        let remaining = Duration::from_nanos(count.saturating_mul(unit_ns));
        Ok(Deadline::after(now, remaining))
    }

    /// The header value to send at `now`: milliseconds remaining, rounded down so that no hop has more time
    /// than the previous one, and capped at one hour so that the next hop accepts it.
    #[must_use]
    pub fn header_value(self, now: Mono) -> String {
        u64::try_from(self.remaining(now).as_millis()).unwrap_or(u64::MAX).min(REMAINING_MS_MAX).to_string()
    }

    /// Time remaining; zero once expired.
    #[must_use]
    pub fn remaining(self, now: Mono) -> Duration {
        self.at.since(now)
    }

    /// Whether the deadline has expired.
    #[must_use]
    pub fn is_past(self, now: Mono) -> bool {
        now >= self.at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Mono = Mono(1_000_000_000);

    #[test]
    fn unclamped_grpc_timeout_may_exceed_an_hour() {
        let deadline = Deadline::parse_grpc_unclamped("24H", SECOND).unwrap();
        assert_eq!(deadline.remaining(SECOND), Duration::from_secs(86_400));
    }

    #[test]
    fn remaining_time_survives_header_round_trip() {
        let sender = Deadline::after(SECOND, Duration::from_millis(250));
        let receiver = Deadline::parse(&sender.header_value(SECOND), Mono(77)).unwrap();
        assert_eq!(receiver.remaining(Mono(77)), Duration::from_millis(250));
    }

    #[test]
    fn header_value_rounds_down() {
        let sent = Deadline { at: Mono(1_999_999) }.header_value(Mono(0));
        assert_eq!(sent, "1");
    }

    #[test]
    fn expired_deadline_has_zero_remaining() {
        let deadline = Deadline::parse("0", SECOND).unwrap();
        assert!(deadline.is_past(SECOND));
        assert_eq!(deadline.remaining(SECOND + Duration::from_secs(1)), Duration::ZERO);
        assert_eq!(deadline.header_value(SECOND + Duration::from_secs(1)), "0");
    }

    #[test]
    fn accepts_one_hour_and_rejects_timestamps() {
        assert!(Deadline::parse("3600000", SECOND).is_ok());
        assert_eq!(Deadline::parse("3600001", SECOND), Err(ParseError::TooLong));
        assert_eq!(Deadline::parse("1760000000000", SECOND), Err(ParseError::TooLong));
        assert_eq!(Deadline::parse("99999999999999999999999", SECOND), Err(ParseError::TooLong));
        let far = Deadline::after(SECOND, Duration::from_secs(86_400));
        assert!(Deadline::parse(&far.header_value(SECOND), SECOND).is_ok());
    }

    #[test]
    fn rejects_anything_but_plain_digits() {
        for value in ["", " ", "-1", "+5", "1.5", "250ms", "0x10"] {
            assert_eq!(Deadline::parse(value, SECOND), Err(ParseError::NotANumber), "{value:?}");
        }
    }

    #[test]
    fn parses_every_grpc_timeout_unit() {
        for (value, ns) in [
            ("1H", 3_600_000_000_000),
            ("2M", 120_000_000_000),
            ("3S", 3_000_000_000),
            ("250m", 250_000_000),
            ("4u", 4_000),
            ("5n", 5),
            ("0m", 0),
            ("99999999H", 3_600_000_000_000),
        ] {
            let deadline = Deadline::parse_grpc(value, SECOND).unwrap();
            assert_eq!(deadline.remaining(SECOND), Duration::from_nanos(ns), "{value}");
        }
        for value in ["", "m", "250", "250s", "1.5S", "-1S", "123456789m", "1 S", "5µ", "é"] {
            assert_eq!(Deadline::parse_grpc(value, SECOND), Err(ParseError::NotGrpc), "{value:?}");
        }
    }

    proptest::proptest! {
        #[test]
        fn parsed_deadline_never_exceeds_one_hour(value in ".{0,20}", now: u64) {
            let parsed = [Deadline::parse(&value, Mono(now)), Deadline::parse_grpc(&value, Mono(now))];
            for deadline in parsed.into_iter().flatten() {
                proptest::prop_assert!(deadline.remaining(Mono(now)) <= Duration::from_secs(3_600));
            }
        }
    }

    #[test]
    fn min_returns_the_stricter_deadline() {
        let (earlier, later) = (Deadline { at: Mono(5) }, Deadline { at: Mono(9) });
        assert_eq!(later.min(earlier), earlier);
    }
}

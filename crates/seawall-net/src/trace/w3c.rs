//! The `traceparent` and `tracestate` headers of W3C Trace Context.

use std::num::NonZeroU64;
use std::sync::Arc;

/// The header with the trace's id, the caller's span and its sampling decision.
pub const TRACEPARENT: &str = "traceparent";
/// The header with tracing vendors' own data.
pub const TRACESTATE: &str = "tracestate";

const TRACEPARENT_LEN: usize = 55;
pub(super) const SAMPLED: u8 = 0x01;
/// Level 2's promise that the trace id is random. It is passed on but never set, because older parsers reject it.
const RANDOM: u8 = 0x02;

const STATE_MEMBERS_MAX: usize = 32;
/// The limit of a member's key, and of its value.
const STATE_PART_MAX: usize = 256;
/// The length that the specification asks every system to propagate.
const STATE_LEN_MAX: usize = 512;
/// Longer members are the first to go when the state is truncated.
const STATE_MEMBER_LONG: usize = 128;

/// A trace, one of its spans, and the trace flags.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TraceParent {
    /// Not a `u128`, whose alignment would pad everything that holds it.
    pub(super) trace: [u8; 16],
    pub(super) span: NonZeroU64,
    pub(super) flags: u8,
}

impl TraceParent {
    /// Parses a header value of version 00, or the known fields of a later version.
    #[must_use]
    pub fn parse(value: &[u8]) -> Option<TraceParent> {
        let (known, rest) = value.trim_ascii().split_at_checked(TRACEPARENT_LEN)?;
        let is_delimited = match hex(&known[..2])? {
            0x00 => rest.is_empty(),
            0xff => false,
            _ => matches!(rest, [] | [b'-', ..]),
        };
        if !is_delimited || [2, 35, 52].iter().any(|at| known[*at] != b'-') {
            return None;
        }
        Some(TraceParent {
            trace: hex(&known[3..35]).filter(|id| *id != 0)?.to_be_bytes(),
            span: NonZeroU64::new(hex(&known[36..52])? as u64)?,
            flags: hex(&known[53..])? as u8 & (SAMPLED | RANDOM),
        })
    }

    /// The header value, in ASCII.
    #[must_use]
    pub fn encode(self) -> [u8; TRACEPARENT_LEN] {
        let mut value = [b'-'; TRACEPARENT_LEN];
        let fields =
            [(0, &[0][..]), (3, &self.trace), (36, &self.span_id().to_be_bytes()), (53, &[self.flags])];
        for (at, bytes) in fields {
            for (digits, byte) in value[at..].as_chunks_mut().0.iter_mut().zip(bytes) {
                *digits = [byte >> 4, byte & 15].map(|n| b"0123456789abcdef"[usize::from(n)]);
            }
        }
        value
    }

    /// Conventionally shown as 32 hexadecimal digits.
    #[must_use]
    pub fn trace_id(self) -> u128 {
        u128::from_be_bytes(self.trace)
    }

    /// Conventionally shown as 16 hexadecimal digits.
    #[must_use]
    pub fn span_id(self) -> u64 {
        self.span.get()
    }

    /// Whether the span is recorded.
    #[must_use]
    pub fn is_sampled(self) -> bool {
        self.flags & SAMPLED != 0
    }
}

/// At most 32 lowercase digits.
fn hex(digits: &[u8]) -> Option<u128> {
    digits.iter().try_fold(0, |number, digit| match digit {
        b'0'..=b'9' => Some(number << 4 | u128::from(digit - b'0')),
        b'a'..=b'f' => Some(number << 4 | u128::from(digit - b'a' + 10)),
        _ => None,
    })
}

/// Combines the values of `tracestate` headers. `None` if they are empty, or if any member is invalid.
pub(super) fn parse_state<'a>(values: impl Iterator<Item = &'a [u8]>) -> Option<Arc<str>> {
    let all = values.flat_map(|value| value.split(|byte| *byte == b',')).map(<[u8]>::trim_ascii);
    let mut members: Vec<(&str, &str)> = Vec::new();
    for (index, member) in all.filter(|member| !member.is_empty()).enumerate() {
        let member = str::from_utf8(member).ok().filter(|_| index < STATE_MEMBERS_MAX)?;
        let (key, _) = member.split_once('=').filter(|(key, value)| is_key(key) && is_value(value))?;
        // The leftmost is the most recent.
        if members.iter().all(|(earlier, _)| *earlier != key) {
            members.push((key, member));
        }
    }
    let mut members: Vec<&str> = members.into_iter().map(|(_, member)| member).collect();
    while members.iter().map(|member| member.len() + 1).sum::<usize>() > STATE_LEN_MAX + 1 {
        let long = members.iter().rposition(|member| member.len() > STATE_MEMBER_LONG);
        members.remove(long.unwrap_or(members.len() - 1));
    }
    (!members.is_empty()).then(|| members.join(",").into())
}

fn is_key(key: &str) -> bool {
    let may_start = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    key.len() <= STATE_PART_MAX
        && key.starts_with(may_start)
        && key.chars().all(|c| may_start(c) || "_-*/@".contains(c))
}

fn is_value(value: &str) -> bool {
    (1..=STATE_PART_MAX).contains(&value.len()) && value.chars().all(|c| matches!(c, ' '..='~') && c != '=')
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TRACE: &str = "4bf92f3577b34da6a3ce929d0e0e4736";
    const SPAN: &str = "00f067aa0ba902b7";

    #[test]
    fn traceparent_is_forwarded_as_version_00_or_rejected() {
        let expand = |text: &str| text.replace('T', TRACE).replace('S', SPAN);
        for (received, forwarded) in [
            ("00-T-S-01", Some("00-T-S-01")),
            (" \t00-T-S-00 ", Some("00-T-S-00")),
            ("00-T-S-ff", Some("00-T-S-03")),
            ("cc-T-S-01", Some("00-T-S-01")),
            ("cc-T-S-01-later", Some("00-T-S-01")),
            ("cc-T-S-01.later", None),
            ("00-T-S-01-later", None),
            ("ff-T-S-01", None),
            ("0g-T-S-01", None),
            ("00-T-S-0A", None),
            ("00-T-S-1", None),
            ("00_T-S-01", None),
            ("00-T0S-01", None),
            ("00-T-S001", None),
            ("00-00000000000000000000000000000000-S-01", None),
            ("00-4BF92F3577B34DA6A3CE929D0E0E4736-S-01", None),
            ("00-T-0000000000000000-01", None),
            ("00-T-+0f067aa0ba902b7-01", None),
            ("", None),
        ] {
            let parsed = TraceParent::parse(expand(received).as_bytes());
            let encoded = parsed.map(|parent| String::from_utf8(parent.encode().into()).unwrap());
            assert_eq!(encoded, forwarded.map(expand), "{received}");
        }
    }

    fn state(values: &[&str]) -> Option<String> {
        parse_state(values.iter().map(|value| value.as_bytes())).map(|state| state.to_string())
    }

    #[test]
    fn tracestate_is_combined_in_order_or_dropped_whole() {
        assert_eq!(state(&["a=1 ,\t,b@c= 2", "", "0/*_-=x,a=3"]).unwrap(), "a=1,b@c= 2,0/*_-=x");
        let (long_key, long_value) = (format!("{}=1", "k".repeat(257)), format!("k={}", "v".repeat(257)));
        for invalid in
            ["A=1", "@a=1", "a =1", "a", "a=", "=1", "a=1=2", "a=é", "a=1\t2", &long_key, &long_value]
        {
            assert_eq!(state(&["ok=1", invalid]), None, "{invalid}");
        }
        assert_eq!(state(&[" , "]), None);
        let members = |count| (0..count).map(|n| format!("k{n}=v")).collect::<Vec<_>>().join(",");
        assert_eq!([32, 33].map(|count| state(&[&members(count)])), [Some(members(32)), None]);
    }

    #[test]
    fn long_tracestate_loses_long_members_and_then_the_last() {
        let [a, b, c, d, e, long] = [("a", 126), ("b", 125), ("c", 125), ("d", 125), ("e", 1), ("l", 127)]
            .map(|(key, len)| format!("{key}={}", "v".repeat(len)));
        let kept = state(&[&long, &a, &b, &c, &d, &e]).unwrap();
        assert_eq!((kept.len(), kept), (512, [a, b, c, d].join(",")));
    }

    proptest! {
        #[test]
        fn what_is_accepted_is_forwarded_unchanged(
            parent in "[0f]{2}-[0a]{32}-[0a]{16}-[0-9a-g]{2}(-.{0,2})?",
            members in "([aB@ ]{0,2}=[ x=,\té]{0,200},?){0,6}",
        ) {
            if let Some(parsed) = TraceParent::parse(parent.as_bytes()) {
                prop_assert_eq!(TraceParent::parse(&parsed.encode()), Some(parsed));
            }
            if let Some(parsed) = state(&[&members]) {
                prop_assert_eq!(state(&[&parsed]), Some(parsed));
            }
        }
    }
}

//! Request priorities: five classes used for load shedding.
//!
//! In chat, P0 is messages, P1 presence, P2 typing, P3 search and P4 analytics. Other services map their work
//! onto the same classes, from essential interactive requests (P0) to work that can be an hour late (P4).
//!
//! The priority is propagated in `x-seawall-priority`, so calls made for an analytics job are shed with it
//! even three hops away. A caller can only *lower* the priority that the service assigns
//! ([`Priority::lowered_to`]); otherwise every caller would claim P0.

use serde::{Deserialize, Serialize};

/// The header that carries the priority: `p0` to `p4`.
pub const HEADER: &str = "x-seawall-priority";

/// A priority class. `P0` is the most important and sorts first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Priority {
    /// Essential interactive requests. Never shed because of load.
    P0,
    /// Work that a user would miss within seconds.
    P1,
    /// Work that may be delayed.
    P2,
    /// Work that can be retried later.
    P3,
    /// Background work.
    P4,
}

/// An invalid priority. Reject the request, because guessing could shed the wrong one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{HEADER} must be p0, p1, p2, p3 or p4")]
pub struct ParseError;

impl Priority {
    /// All five, the most important first.
    pub const ALL: [Priority; 5] = [Priority::P0, Priority::P1, Priority::P2, Priority::P3, Priority::P4];

    /// Parses a header or configuration value, ignoring case.
    pub fn parse(value: &str) -> Result<Priority, ParseError> {
        let value = value.trim();
        Priority::ALL.into_iter().find(|p| value.eq_ignore_ascii_case(p.as_str())).ok_or(ParseError)
    }

    /// The header's value, and the name in metric labels and logs.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Priority::P0 => "p0",
            Priority::P1 => "p1",
            Priority::P2 => "p2",
            Priority::P3 => "p3",
            Priority::P4 => "p4",
        }
    }

    /// The less important of this priority and the one the caller requested.
    #[must_use]
    pub fn lowered_to(self, requested: Option<Priority>) -> Priority {
        requested.map_or(self, |requested| self.max(requested))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_only_the_five_priority_names() {
        for p in Priority::ALL {
            assert_eq!(Priority::parse(p.as_str()), Ok(p));
            assert_eq!(Priority::parse(&format!(" {} ", p.as_str().to_uppercase())), Ok(p));
        }
        for other in ["", "p", "p5", "0", "high", "p00", "p-1"] {
            assert_eq!(Priority::parse(other), Err(ParseError), "{other:?}");
        }
    }

    #[test]
    fn caller_can_only_lower_its_priority() {
        assert_eq!(Priority::P1.lowered_to(Some(Priority::P4)), Priority::P4);
        assert_eq!(Priority::P1.lowered_to(Some(Priority::P0)), Priority::P1);
        assert_eq!(Priority::P1.lowered_to(None), Priority::P1);
    }
}

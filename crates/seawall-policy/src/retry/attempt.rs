//! Propagates the attempt number between services to prevent retry amplification.
//!
//! Layers that retry multiply each other: 4 attempts at a graph read, behind a balancer with 3, behind a
//! client with 4, make 4 × 3 × 4 = 48 calls. So the attempt number is sent in [`HEADER`], and a service that
//! is handling a retry does not retry its own calls ([`Policy::retries_below`]). The three layers then make
//! at most 9 calls: the original and 3 + 2 + 3 retries ([`amplification`]).
//!
//! A service handling attempt 2 calls its callee with attempt 2, so that deeper layers do not take it for a
//! first attempt. Each of its own retries uses the [`next`](Attempt::next) number.

use super::policy::{ATTEMPTS_MAX, Policy};

/// The header that carries the attempt number, starting at 1.
pub const HEADER: &str = "x-seawall-attempt";

/// Preformatted header values, to avoid allocating.
const HEADER_VALUES: [&str; ATTEMPTS_MAX as usize] = ["1", "2", "3", "4", "5", "6", "7", "8", "9", "10"];

/// An attempt number, 1 to [`ATTEMPTS_MAX`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Attempt(u32);

/// An invalid attempt header. Reject the request instead of silently applying a default.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{HEADER} must be the attempt number, 1 to {ATTEMPTS_MAX}; omit it on the first attempt")]
pub struct AttemptError;

impl Attempt {
    /// The first attempt, also assumed when the header is absent.
    pub const FIRST: Attempt = Attempt(1);

    /// Parses the header value.
    ///
    /// # Errors
    /// If it is not a plain decimal number from 1 to [`ATTEMPTS_MAX`].
    pub fn parse(value: &str) -> Result<Attempt, AttemptError> {
        let value = value.trim();
        let found = HEADER_VALUES.iter().zip(1..).find(|(text, _)| **text == value);
        found.map(|(_, number)| Attempt(number)).ok_or(AttemptError)
    }

    /// The header's value.
    #[must_use]
    pub fn header_value(self) -> &'static str {
        HEADER_VALUES[self.0 as usize - 1]
    }

    /// The attempt number.
    #[must_use]
    pub fn number(self) -> u32 {
        self.0
    }

    /// Whether this is not the first attempt.
    #[must_use]
    pub fn is_retry(self) -> bool {
        self.0 > 1
    }

    /// The next attempt. Saturates at [`ATTEMPTS_MAX`], which several layers together can reach.
    #[must_use]
    pub fn next(self) -> Attempt {
        Attempt(ATTEMPTS_MAX.min(self.0 + 1))
    }
}

/// Worst-case number of calls that reach the last callee for one original call. `chain` lists each layer's
/// policy, outermost first, and each layer is assumed to forward and honour [`HEADER`].
#[must_use]
pub fn amplification(chain: &[&Policy]) -> u64 {
    // Calls that the lower layers make for a first attempt, and for a retry.
    let (mut per_first, mut per_retry) = (1u64, 1u64);
    for policy in chain.iter().rev() {
        let attempts = u64::from(policy.amplification());
        let extra = per_retry.saturating_mul(attempts - 1);
        per_first = per_first.saturating_add(extra);
        if policy.below_a_retry {
            per_retry = per_retry.saturating_add(extra);
        }
    }
    per_first
}

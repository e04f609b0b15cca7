//! Call outcomes, shared by retries, the circuit breaker, metrics and HTTP status mapping.

use serde::{Deserialize, Serialize};

/// How a call ended, from the caller's point of view.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// The callee succeeded, or rejected the request because of a client error (a 404, a conflict).
    Success,
    /// The callee returned a server error (5xx) or a malformed response.
    Failed,
    /// The call timed out.
    Timeout,
    /// The connection failed, or broke before a response arrived.
    Unreachable,
    /// The callee reported overload (429, 503 with Retry-After, RESOURCE_EXHAUSTED).
    Overloaded,
    /// The caller cancelled the call. This says nothing about the callee's health.
    Abandoned,
}

impl Outcome {
    /// Whether this counts against the callee.
    #[must_use]
    pub fn is_failure(self) -> bool {
        matches!(self, Outcome::Failed | Outcome::Timeout | Outcome::Unreachable | Outcome::Overloaded)
    }

    /// The name used in metric labels and logs.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Outcome::Success => "success",
            Outcome::Failed => "failed",
            Outcome::Timeout => "timeout",
            Outcome::Unreachable => "unreachable",
            Outcome::Overloaded => "overloaded",
            Outcome::Abandoned => "abandoned",
        }
    }
}

/// Failure classes, which policies list to select failures. Named as in the metrics.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Class {
    /// The callee returned a server error.
    Failed,
    /// The call timed out.
    Timeout,
    /// The connection failed or broke.
    Unreachable,
    /// The callee reported overload.
    Overloaded,
}

impl Class {
    /// All failure classes.
    pub const ALL: [Class; 4] = [Class::Failed, Class::Timeout, Class::Unreachable, Class::Overloaded];

    /// The failure class of `outcome`, or `None` if it is not a failure.
    #[inline]
    #[must_use]
    pub fn of(outcome: Outcome) -> Option<Class> {
        match outcome {
            Outcome::Failed => Some(Class::Failed),
            Outcome::Timeout => Some(Class::Timeout),
            Outcome::Unreachable => Some(Class::Unreachable),
            Outcome::Overloaded => Some(Class::Overloaded),
            Outcome::Success | Outcome::Abandoned => None,
        }
    }

    /// The name used in configuration, metric labels and logs.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Class::Failed => "failed",
            Class::Timeout => "timeout",
            Class::Unreachable => "unreachable",
            Class::Overloaded => "overloaded",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_failures_have_a_class_with_matching_name() {
        use Outcome::{Abandoned, Failed, Overloaded, Success, Timeout, Unreachable};
        for outcome in [Success, Failed, Timeout, Unreachable, Overloaded, Abandoned] {
            let class = Class::of(outcome);
            assert_eq!(class.is_some(), outcome.is_failure(), "{outcome:?}");
            assert!(class.is_none_or(|class| class.as_str() == outcome.as_str()), "{outcome:?}");
        }
    }

    #[test]
    fn class_serializes_as_its_name() {
        for class in Class::ALL {
            assert_eq!(serde_json::to_string(&class).unwrap(), format!("{:?}", class.as_str()));
        }
    }
}

//! Call policies: the timeouts, policies and fallback that apply to calls to one callee.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::duration;

/// `[policy.call.NAME]`: combines, by name, the policies for calls to one callee.
///
/// The default has a deadline of 1 s and nothing else.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Call {
    /// Total time the caller waits, across all attempts.
    #[serde(with = "duration")]
    pub deadline: Duration,
    /// Timeout of one attempt. Defaults to the deadline.
    #[serde(with = "optional", skip_serializing_if = "Option::is_none")]
    pub timeout: Option<Duration>,
    /// Whether the calls are safe to repeat: reads, and writes with an idempotency key.
    pub idempotent: bool,
    /// Name of the circuit breaker policy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub breaker: Option<String>,
    /// Name of the retry policy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retry: Option<String>,
    /// Name of the budget shared by retries and hedges.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub budget: Option<String>,
    /// Name of the hedge policy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hedge: Option<String>,
    /// Name of the bulkhead that limits concurrent calls.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bulkhead: Option<String>,
    /// What the caller does when the callee is unavailable.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fallback: Option<Fallback>,
    /// Names of the calls that the callee makes to serve one of these.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub calls: Vec<String>,
}

/// What to use when the callee is unavailable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(
    untagged,
    expecting = "use a word for a local fallback, such as \"chronological\", or another callee with its own limit: \
         { to = \"db\", bulkhead = \"db-fallback\" }"
)]
pub enum Fallback {
    /// `"chronological"`: a local fallback, which puts no load on another service.
    Own(String),
    /// `{ to = "db", bulkhead = "db-fallback" }`: a call to another callee, with a concurrency limit.
    Elsewhere(FallbackTarget),
}

/// Another callee that is called as a fallback.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FallbackTarget {
    /// The name of a call.
    pub to: String,
    /// The name of a bulkhead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bulkhead: Option<String>,
}

impl Default for Call {
    fn default() -> Call {
        Call {
            deadline: Duration::from_secs(1),
            timeout: None,
            idempotent: false,
            breaker: None,
            retry: None,
            budget: None,
            hedge: None,
            bulkhead: None,
            fallback: None,
            calls: Vec::new(),
        }
    }
}

impl Call {
    /// Timeout of the first attempt.
    #[must_use]
    pub fn attempt_timeout(&self) -> Duration {
        self.timeout.unwrap_or(self.deadline)
    }

    /// The fallback, if it is a call to another callee.
    #[must_use]
    pub fn fallback_to(&self) -> Option<&FallbackTarget> {
        match &self.fallback {
            Some(Fallback::Elsewhere(target)) => Some(target),
            Some(Fallback::Own(_)) | None => None,
        }
    }

    /// Validates this table alone and returns one message per problem. Conflicts with other tables are
    /// detected when the whole file is [parsed](super::parse).
    #[must_use]
    pub fn check(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if self.deadline.is_zero() {
            problems.push("deadline: must be greater than 0, such as 1s".to_owned());
        }
        if let Some(timeout) = self.timeout
            && (timeout.is_zero() || timeout > self.deadline)
        {
            let [timeout, deadline] = [timeout, self.deadline].map(duration::format);
            problems.push(format!(
                "timeout: must be greater than 0 and at most the deadline ({deadline}), got {timeout}"
            ));
        }
        let duplicate = self.calls.iter().enumerate().find(|(i, name)| self.calls[..*i].contains(name));
        if let Some((i, name)) = duplicate {
            problems.push(format!("calls[{i}]: {name} is listed twice"));
        }
        problems
    }

    /// Describes the policy in plain sentences.
    #[must_use]
    pub fn explain(&self) -> Vec<String> {
        let mut sentences = Vec::new();
        let deadline = duration::format(self.deadline);
        sentences.push(match self.timeout {
            Some(timeout) => {
                let timeout = duration::format(timeout);
                format!("A call times out after {deadline} in total, and a single attempt after {timeout}.")
            }
            None => format!("A call times out after {deadline} in total; a single attempt may take as long."),
        });
        if self.idempotent {
            sentences.push("The calls are idempotent.".to_owned());
        }
        let named = [
            ("The circuit breaker is", &self.breaker),
            ("The retry policy is", &self.retry),
            ("The budget for retries and hedges is", &self.budget),
            ("The hedge policy is", &self.hedge),
            ("The bulkhead is", &self.bulkhead),
        ];
        for (label, name) in named {
            sentences.extend(name.as_ref().map(|name| format!("{label} {name}.")));
        }
        if let Some(fallback) = &self.fallback {
            let action = match fallback {
                Fallback::Own(word) => format!("the fallback is {word}"),
                Fallback::Elsewhere(FallbackTarget { to, bulkhead }) => match bulkhead {
                    Some(name) => format!("calls fall back to {to}, limited by the bulkhead {name}"),
                    None => format!("calls fall back to {to}, without a limit"),
                },
            };
            sentences.push(format!("When the callee is unavailable, {action}."));
        }
        if !self.calls.is_empty() {
            sentences.push(format!("The callee calls {}.", self.calls.join(", ")));
        }
        sentences
    }
}

/// Serde adapter for an optional duration in the format of [`duration`].
mod optional {
    use std::time::Duration;

    use serde::{Deserialize, Deserializer, Serializer};

    use crate::duration;

    pub(super) fn serialize<S: Serializer>(
        value: &Option<Duration>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        match value {
            Some(value) => duration::serialize(value, serializer),
            None => serializer.serialize_none(),
        }
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Option<Duration>, D::Error> {
        let text = Option::<String>::deserialize(deserializer)?;
        text.map(|text| duration::parse(&text).map_err(serde::de::Error::custom)).transpose()
    }
}

#[doc(hidden)]
#[deprecated = "use `FallbackTarget`"]
pub type Elsewhere = FallbackTarget;

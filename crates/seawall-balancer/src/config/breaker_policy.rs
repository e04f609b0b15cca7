//! The balancer's default circuit breaker, and configured keys on top of it.

use seawall_policy::breaker;
use seawall_policy::retry::Class;
use serde::de::Error;
use serde::{Deserialize, Deserializer};
use serde_json::Value;

/// It ignores statuses. A 5xx usually concerns one path, and any client that requests that path could take the backend out.
pub(super) fn default_breaker() -> breaker::Policy {
    breaker::Policy { count: vec![Class::Timeout, Class::Unreachable], ..breaker::Policy::failure_ratio() }
}

/// Merges the configured keys over the balancer's default breaker, which differs from the policy's own
/// default.
pub(super) fn deserialize_breaker<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<breaker::Policy, D::Error> {
    let mut merged = serde_json::to_value(default_breaker()).map_err(D::Error::custom)?;
    merge_json(&mut merged, Value::deserialize(deserializer)?);
    serde_json::from_value(merged).map_err(D::Error::custom)
}

fn merge_json(base: &mut Value, overrides: Value) {
    match (base, overrides) {
        (Value::Object(base), Value::Object(overrides)) => {
            for (key, value) in overrides {
                merge_json(base.entry(key).or_insert(Value::Null), value);
            }
        }
        (base, overrides) => *base = overrides,
    }
}

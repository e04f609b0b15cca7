//! The size of an application: `3`, or `"3..10"`.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use toml::Value;

/// Both bounds are inclusive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Value", into = "Value")]
pub(crate) struct Instances {
    pub(crate) min: u32,
    pub(crate) max: u32,
}

#[derive(Debug, thiserror::Error)]
#[error("use a count such as 3, or a range such as \"3..10\"")]
pub(crate) struct InvalidInstances;

impl FromStr for Instances {
    type Err = InvalidInstances;

    fn from_str(text: &str) -> Result<Instances, InvalidInstances> {
        let (min, max) = text.split_once("..").unwrap_or((text, text));
        match (min.parse::<u32>(), max.parse::<u32>()) {
            (Ok(min), Ok(max)) if min <= max => Ok(Instances { min, max }),
            _ => Err(InvalidInstances),
        }
    }
}

impl fmt::Display for Instances {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}..{}", self.min, self.max)
    }
}

impl TryFrom<Value> for Instances {
    type Error = InvalidInstances;

    fn try_from(value: Value) -> Result<Instances, InvalidInstances> {
        match value {
            Value::Integer(count) => count.to_string().parse(),
            Value::String(text) => text.parse(),
            _ => Err(InvalidInstances),
        }
    }
}

impl From<Instances> for Value {
    fn from(instances: Instances) -> Value {
        if instances.min == instances.max {
            Value::Integer(instances.min.into())
        } else {
            Value::String(instances.to_string())
        }
    }
}

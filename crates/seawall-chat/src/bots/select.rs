//! Validates what a user chose in a select menu, of a message or of a modal.

use serde_json::Value;

use super::definition::{CHANNEL, MENTIONABLE, ROLE, USER};
use super::{Reference, items};
use crate::error::ApiError;
use crate::form::echo;

/// The submitted values as text.
pub(crate) fn texts(values: &[Value]) -> Vec<String> {
    values.iter().map(|value| value.as_str().map_or_else(|| echo(value), str::to_owned)).collect()
}

/// Returns the users, roles and channels among `values`. An error is reported at `path`.
pub(crate) fn check(menu: &Value, values: &[String], path: &str) -> Result<Vec<Reference>, ApiError> {
    let invalid = |text: &str| ApiError::field(path, "COMPONENT_VALIDATION_FAILED", text);
    let [min, max] = ["min_values", "max_values"].map(|key| menu[key].as_u64().unwrap_or(0) as usize);
    let has_repeats = || values.iter().enumerate().any(|(i, value)| values[..i].contains(value));
    if !(min..=max).contains(&values.len()) || has_repeats() {
        return Err(invalid(&format!("Choose between {min} and {max} different values.")));
    }

    let mut references = Vec::new();
    for value in values {
        if let Some(kind) = option_type(menu)
            && let Ok(id) = value.parse()
        {
            references.push(Reference { kind, id, channel_types: menu["channel_types"].clone() });
        } else if !items(&menu["options"]).iter().any(|option| option["value"] == *value) {
            return Err(invalid("Must be among the menu's options."));
        }
    }
    Ok(references)
}

/// The type of command option that takes the same objects as `menu`.
fn option_type(menu: &Value) -> Option<i64> {
    match menu["type"].as_i64()? {
        5 => Some(USER),
        6 => Some(ROLE),
        7 => Some(MENTIONABLE),
        8 => Some(CHANNEL),
        _ => None,
    }
}

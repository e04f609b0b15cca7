//! Checks a JWT's times by Consul's rules, and maps its claims to the names that binding rules use.

use seawall_policy::Wall;
use serde_json::Value;

use super::JwtError;
use super::config::{JwtConfig, Leeway};
use crate::filter::Claims;

/// Every JWT has a start and an end: a missing one follows from the other.
pub(super) fn check_times(payload: &Value, leeway: &Leeway, now: Wall) -> Result<(), JwtError> {
    let seconds = |name: &str| match &payload[name] {
        Value::Null => Ok(None),
        time => {
            time.as_f64().map(|time| Some(time as i64)).ok_or_else(|| JwtError::ClaimType(name.to_owned()))
        }
    };
    let (start, end) = match (seconds("iat")?.max(seconds("nbf")?), seconds("exp")?) {
        (Some(start), Some(end)) => (start, end),
        (Some(start), None) => (start, start.saturating_add(leeway.expiration)),
        (None, Some(end)) => (end.saturating_sub(leeway.not_before), end),
        (None, None) => return Err(JwtError::MissingClaim("exp".to_owned())),
    };

    let now = now.0 / 1000;
    if now > end.saturating_add(leeway.clock_skew) {
        return Err(JwtError::Expired(Wall(end.saturating_mul(1000))));
    }
    if now < start.saturating_sub(leeway.clock_skew) {
        return Err(JwtError::NotYetValid(Wall(start.saturating_mul(1000))));
    }
    Ok(())
}

/// An absent claim stays absent: Nomad's selectors tell a service from a task by that.
pub(super) fn map(payload: &Value, config: &JwtConfig) -> Result<Claims, JwtError> {
    let mut claims = Claims::default();
    for (claim, name) in &config.values {
        let Some(value) = find(payload, claim) else { continue };
        claims.values.insert(name.clone(), text(value, claim)?);
    }

    for (claim, name) in &config.lists {
        let Some(value) = find(payload, claim) else { continue };
        let items = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        claims
            .lists
            .insert(name.clone(), items.iter().map(|item| text(item, claim)).collect::<Result<_, _>>()?);
    }
    Ok(claims)
}

fn find<'a>(payload: &'a Value, claim: &str) -> Option<&'a Value> {
    let found = if claim.starts_with('/') { payload.pointer(claim) } else { payload.get(claim) };
    found.filter(|value| !value.is_null())
}

fn text(value: &Value, claim: &str) -> Result<String, JwtError> {
    match value {
        Value::String(text) => Ok(text.clone()),
        Value::Bool(_) | Value::Number(_) => Ok(value.to_string()),
        _ => Err(JwtError::ClaimType(claim.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn validity_is_bounded_on_both_sides() {
        let leeway = Leeway { clock_skew: 60, expiration: 150, not_before: 100 };
        for (payload, first, last) in [
            (json!({"iat": 900, "nbf": 1000, "exp": 2000.5}), 940, 2060),
            (json!({"iat": 1000}), 940, 1210),
            (json!({"exp": 2000}), 1840, 2060),
        ] {
            let is_valid = |now: i64| check_times(&payload, &leeway, Wall(now * 1000)).is_ok();
            assert_eq!(
                [first - 1, first, last, last + 1].map(is_valid),
                [false, true, true, false],
                "{payload}"
            );
        }
    }
}

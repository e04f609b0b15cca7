//! Prefers fresh instances to those that the registry only keeps through self-preservation.

use serde::Deserialize;

/// How the output of a stale check begins.
const STALE_PREFIX: &str = "self-preservation:";

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Check {
    #[serde(default)]
    output: String,
}

pub(super) fn is_stale(checks: Option<&[Check]>) -> bool {
    checks.unwrap_or_default().iter().any(|check| check.output.starts_with(STALE_PREFIX))
}

/// Drops the stale entries if most are fresh. A fresh minority might not carry the whole load.
pub(super) fn prefer<T>(entries: &mut Vec<T>, checks: fn(&T) -> Option<&[Check]>) {
    let is_fresh = |entry: &T| !is_stale(checks(entry));
    if 2 * entries.iter().filter(|entry| is_fresh(entry)).count() > entries.len() {
        entries.retain(is_fresh);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stale_entries_are_used_only_if_they_are_at_least_half() {
        for (stale, expected) in [(0, 4), (1, 3), (2, 4), (4, 4)] {
            let output = |number| if number < stale { "self-preservation: TTL expired" } else { "" };
            let mut entries: Vec<_> = (0..4).map(|n| vec![Check { output: output(n).to_owned() }]).collect();
            prefer(&mut entries, |checks| Some(checks));
            assert_eq!(entries.len(), expected, "{stale} stale");
        }
    }
}

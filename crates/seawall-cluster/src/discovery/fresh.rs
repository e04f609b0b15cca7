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

/// Drops the stale entries if most are fresh. A fresh minority might not carry the whole load.
pub(super) fn prefer<T>(entries: &mut Vec<T>, checks: fn(&T) -> Option<&[Check]>) {
    let is_stale = |check: &Check| check.output.starts_with(STALE_PREFIX);
    let is_fresh = |entry: &T| !checks(entry).unwrap_or_default().iter().any(is_stale);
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

//! "Did you mean" suggestions for misspelled names.

use strsim::levenshtein as edit_distance;

/// Maximum number of suggestions.
const NAMES_MAX: usize = 3;

/// The names most similar to `input`, best first; empty if none is close.
pub(super) fn nearest<'n>(input: &str, names: impl IntoIterator<Item = &'n str>) -> Vec<&'n str> {
    // Allow a third of the letters to differ: "braker" matches "breaker", but "feed" does not match "rank".
    let max_distance = (input.chars().count() / 3).max(2);
    let mut close: Vec<(usize, &str)> = names
        .into_iter()
        .map(|name| (if name.contains(input) { 1 } else { edit_distance(input, name) }, name))
        .filter(|(distance, _)| *distance <= max_distance && !input.is_empty())
        .collect();
    close.sort_unstable();
    close.dedup();
    close.truncate(NAMES_MAX);
    close.into_iter().map(|(_, name)| name).collect()
}

/// Formats `; did you mean a, b or c?`; empty if there are no names.
pub(super) fn did_you_mean(names: &[&str]) -> String {
    match names {
        [] => String::new(),
        [one] => format!("; did you mean {one}?"),
        [all @ .., last] => format!("; did you mean {} or {last}?", all.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_names_for_typos_but_not_unrelated_words() {
        let names = ["fast-read", "fast-read-low-jitter", "discovery", "ranking"];
        assert_eq!(nearest("fast-rea", names), ["fast-read", "fast-read-low-jitter"]);
        assert_eq!(nearest("rankign", names), ["ranking"]);
        assert_eq!(nearest("database", names), [""; 0]);
        assert_eq!(nearest("", names), [""; 0]);
    }

    #[test]
    fn edit_distance_counts_characters() {
        for (a, b, expected) in
            [("", "", 0), ("a", "", 1), ("ab", "ba", 2), ("braker", "breaker", 1), ("ü", "u", 1)]
        {
            assert_eq!(edit_distance(a, b), expected, "{a} {b}");
        }
    }
}

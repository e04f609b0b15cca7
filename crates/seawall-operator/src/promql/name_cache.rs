//! Remembers which metric names a selector accepts.
//!
//! A rule with a pattern on `__name__` meets the same few hundred names at every evaluation, once for each target.
//! Running the pattern costs far more than a look-up.

use std::collections::HashMap;

use parking_lot::Mutex;

/// Further names, and longer ones, are matched every time.
const NAMES_MAX: usize = 2_048;
const NAME_BYTES_MAX: usize = 128;

#[derive(Default)]
pub(super) struct NameCache(Mutex<HashMap<Box<str>, bool>>);

impl NameCache {
    /// The result of `matches`, which must depend only on `name`.
    pub(super) fn get_or_match(&self, name: &str, matches: impl FnOnce() -> bool) -> bool {
        let known = self.0.lock().get(name).copied();
        if let Some(is_match) = known {
            return is_match;
        }

        let is_match = matches();
        let mut names = self.0.lock();
        if names.len() < NAMES_MAX && name.len() <= NAME_BYTES_MAX {
            names.insert(name.into(), is_match);
        }
        is_match
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_is_matched_once_unless_a_limit_keeps_it_out() {
        let cache = NameCache::default();
        let mut names = vec!["n".repeat(NAME_BYTES_MAX + 1)];
        names.extend((0..=NAMES_MAX).map(|number| format!("n{number}")));

        for expected_runs in [names.len(), 2, 2] {
            let mut runs = 0;
            for name in &names {
                let is_match = cache.get_or_match(name, || {
                    runs += 1;
                    name.ends_with('0')
                });
                assert_eq!(is_match, name.ends_with('0'), "{name}");
            }
            assert_eq!(runs, expected_runs);
        }
    }
}

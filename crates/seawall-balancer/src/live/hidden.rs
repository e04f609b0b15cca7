//! Finds edits of the file that have no effect, because the registry's document sets the same keys.

use toml::{Table, Value};

use crate::config::Config;

/// The keys of `[balancer]` that differ between `old` and `new`, and that `document` replaces.
pub(super) fn changed_keys(old: &Config, new: &Config, document: &str) -> Vec<String> {
    let [old, new] = [old, new].map(|config| Table::try_from(config).unwrap_or_default());
    let document: Table = document.parse().unwrap_or_default();
    let keys = document.get("balancer").and_then(Value::as_table).into_iter().flat_map(Table::keys);
    keys.filter(|key| old.get(*key) != new.get(*key)).map(|key| format!("balancer.{key}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::config;

    #[test]
    fn only_changed_keys_that_the_document_sets_are_hidden() {
        let (old, new) = (config("zone = 'a'"), config("zone = 'b'\nidle_timeout = '5s'"));
        let document = "[balancer]\nzone = 'c'\nhead_timeout = '1s'";
        assert_eq!(changed_keys(&old, &new, document), ["balancer.zone"]);
    }
}

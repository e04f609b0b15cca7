//! Rewrites the older keys `ladder` and `rung` to `degradation` and `level`.
//!
//! Spans are kept, so a problem is reported under the current key at the line where the older one stands.

use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// Moves each `[ladder.NAME]` to `[degradation.NAME]` and renames its levels. An older key stays only if the
/// current one is also set, which the loader reports.
pub(super) fn normalize(root: &mut DeTable<'_>) {
    rename(root, "ladder", "degradation");
    let mut older = root.remove_entry("ladder");
    if let Some(DeValue::Table(policies)) = root.get_mut("degradation").map(Spanned::get_mut) {
        if let Some(DeValue::Table(rest)) = older.as_mut().map(|(_, value)| value.get_mut()) {
            for (name, policy) in std::mem::take(rest) {
                let target = if policies.contains_key(&name) { &mut *rest } else { &mut *policies };
                target.insert(name, policy);
            }
        }
        for (_, policy) in policies.iter_mut() {
            if let DeValue::Table(policy) = policy.get_mut() {
                rename_levels(policy);
            }
        }
    }
    root.extend(older);
}

/// Renames `rung` to `level` in one policy.
pub(super) fn rename_levels(policy: &mut DeTable<'_>) {
    rename(policy, "rung", "level");
}

fn rename(table: &mut DeTable<'_>, older: &str, current: &'static str) {
    if !table.contains_key(current)
        && let Some((key, value)) = table.remove_entry(older)
    {
        table.insert(Spanned::new(key.span(), current.into()), value);
    }
}

//! `seawall policy explain`: describes policies in plain language.

use std::path::Path;
use std::process::ExitCode;

use seawall_policy::file::{Entry, Set};
use serde_json::{Value as Json, json};
use toml::Table;

use super::print;
use crate::config::ConfigSource;
use crate::config::policies::{policy_keys, read};
use crate::exit::Failure;

/// A policy prepared for display.
struct PolicyView {
    name: String,
    /// The name in `--json` output, which says `ladder` for `degradation`.
    json_name: String,
    /// `preset`, `file`, or `in use`.
    origin: &'static str,
    sentences: Vec<String>,
    entry: Entry,
}

pub(super) fn run(
    name: Option<&str>,
    policies: Option<&Path>,
    source: &ConfigSource,
    json: bool,
) -> Result<ExitCode, Failure> {
    let (set, warnings, sections) = match policies {
        Some(file) => {
            let loaded = read(file)?;
            (loaded.set, loaded.warnings.iter().map(ToString::to_string).collect(), Table::new())
        }
        None => {
            let config = source.load()?;
            let sections = Table::try_from(&config)
                .map_err(|e| Failure::Internal(format!("cannot serialize the configuration: {e}")))?;
            (config.policies, config.warnings, sections)
        }
    };
    let Some(name) = name else {
        let mut all = in_use(&sections, "");
        all.extend(set.entries().map(|entry| view_of(&set, &entry)));
        return print(&if json { list_json(&all, &warnings) } else { list_text(&all, &warnings) });
    };
    let mut found: Vec<PolicyView> = set.find(name).iter().map(|entry| view_of(&set, entry)).collect();
    found.extend(in_use(&sections, name));
    if found.is_empty() {
        return Err(Failure::Usage(unknown_policy_message(name, &set, &sections)));
    }
    print(&if json { explain_json(&found) } else { explain_text(&found) })
}

fn view_of(set: &Set, entry: &Entry) -> PolicyView {
    PolicyView {
        name: entry.to_string(),
        json_name: entry.full_name(),
        origin: if entry.is_preset() { "preset" } else { "file" },
        sentences: set.explain_entry(entry),
        entry: entry.clone(),
    }
}

/// The older spelling of a configuration key.
fn older_key(key: &str) -> String {
    key.replace(".degradation", ".ladder")
}

/// Whether `key`, in either spelling, equals `prefix` or is nested under it. An empty prefix matches every key.
fn is_under(key: &str, prefix: &str) -> bool {
    prefix.is_empty()
        || older_key(key) == prefix
        || key.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
}

/// Returns the policies that systems use, for the configuration keys under `prefix`.
fn in_use(config: &Table, prefix: &str) -> Vec<PolicyView> {
    let mut used = Vec::new();
    for (key, kind) in policy_keys().filter(|(key, _)| is_under(key, prefix)) {
        let Some(policy) = key.split('.').try_fold(config, |table, part| table.get(part)?.as_table()) else {
            continue;
        };
        used.extend(Entry::of(kind, key, policy).map(|entry| PolicyView {
            name: key.to_owned(),
            json_name: older_key(key),
            origin: "in use",
            sentences: entry.explain(),
            entry,
        }));
    }
    used
}

fn unknown_policy_message(name: &str, set: &Set, sections: &Table) -> String {
    if sections.contains_key(name) {
        return format!("section [{name}] has no policies; `seawall policy explain` lists all policies");
    }
    // A known system or key had no match, so the configuration was not loaded.
    if policy_keys().any(|(key, _)| is_under(key, name)) {
        return format!(
            "the policies that {name} uses are in the configuration, which --policies replaces; omit \
                 --policies"
        );
    }
    let similar = set.nearest(name);
    let suggestion =
        if similar.is_empty() { String::new() } else { format!(", did you mean {}", similar.join(" or ")) };
    format!("unknown policy {name}{suggestion}; `seawall policy explain` lists all policies")
}

/// Formats one line per policy.
fn list_text(all: &[PolicyView], warnings: &[String]) -> String {
    let mut text = String::new();
    for view in all {
        // The first sentence is the same for most breakers and shedders.
        let index = usize::from(matches!(view.entry.kind(), "breaker" | "shed"));
        let summary = view.sentences.get(index).map_or("", String::as_str);
        text += &format!("{:<44} {:<7} {summary}\n", view.name, view.origin);
    }
    warnings.iter().for_each(|warning| text += &format!("{warning}\n"));
    text
}

fn list_json(all: &[PolicyView], warnings: &[String]) -> String {
    let rows: Vec<Json> = all
        .iter()
        .map(|s| json!({"name": s.json_name, "kind": s.entry.kind(), "from": s.origin, "summary": s.sentences.first()}))
        .collect();
    format!("{}\n", json!({ "policies": rows, "warnings": warnings }))
}

/// Formats each policy's description, followed by its keys.
fn explain_text(found: &[PolicyView]) -> String {
    let block = |view: &PolicyView| {
        let sentences: String = view.sentences.iter().map(|s| format!("  {s}\n")).collect();
        let keys = view.entry.table().to_string().replace("[[rung]]\n", "[[level]]\n");
        format!("{} ({}, {})\n{sentences}\n{keys}", view.name, view.entry.kind_name(), view.origin)
    };
    found.iter().map(block).collect::<Vec<_>>().join("\n")
}

fn explain_json(found: &[PolicyView]) -> String {
    let policies: Vec<Json> = found
        .iter()
        .map(|s| json!({"name": s.json_name, "kind": s.entry.kind(), "from": s.origin, "sentences": s.sentences, "policy": s.entry.table()}))
        .collect();
    format!("{}\n", json!({ "policies": policies }))
}

//! How a file on a host differs from the wanted one, and how to show that without secrets.

use std::collections::{BTreeMap, BTreeSet};

use seawall_deploy::yaml;
use similar::{ChangeTag, TextDiff};
use toml::{Table, Value};

use super::role::UNIT_DIR;

/// A value is hidden if its key contains one of these.
const SECRET_KEYS: [&str; 11] =
    ["pass", "token", "secret", "key", "header", "query", "auth", "env", "command", "conninfo", "exec"];
const HIDDEN: &str = "(hidden)";

pub(super) struct Change<'a> {
    pub(super) path: &'a str,
    pub(super) exists: bool,
    /// Known only for configuration files and units.
    pub(super) old: Option<&'a [u8]>,
    /// `None` if the file is to be deleted.
    pub(super) new: Option<&'a [u8]>,
}

/// A setting that only one of the two versions has.
pub(super) struct Line {
    is_added: bool,
    /// Dotted in TOML. Empty for a line without one.
    pub(super) key: String,
    pub(super) value: String,
}

impl Change<'_> {
    pub(super) fn name(&self) -> &str {
        self.path.rsplit('/').next().unwrap_or_default()
    }

    /// `None` if the versions cannot be compared. Comments do not count.
    pub(super) fn lines(&self) -> Option<Vec<Line>> {
        let old = str::from_utf8(self.old?).ok()?;
        let new = str::from_utf8(self.new?).ok()?;
        if self.path.ends_with(".toml") {
            Some(changed_keys(&flatten(old)?, &flatten(new)?))
        } else if self.path.starts_with(UNIT_DIR) {
            Some(changed_lines(old, new, "="))
        } else {
            // Patroni reads that section only when it creates a cluster.
            Some(changed_lines(&yaml::remove(old, "bootstrap"), &yaml::remove(new, "bootstrap"), ": "))
        }
    }

    pub(super) fn describe(&self) -> Vec<String> {
        let verb = match self.new {
            None => "delete",
            Some(_) if self.exists => "change",
            Some(_) => "create",
        };
        let mut text = vec![format!("{verb} {}", self.path)];
        text.extend(self.lines().iter().flatten().map(Line::describe));
        text
    }
}

impl Line {
    fn describe(&self) -> String {
        let sign = if self.is_added { '+' } else { '-' };
        let key = self.key.to_lowercase();
        if key.is_empty() {
            return format!("  {sign} {HIDDEN}");
        }

        let names_secret = |text: &str| SECRET_KEYS.iter().any(|word| text.contains(word));
        let is_path = key.ends_with("_file") && !key.contains(".env.");
        let is_secret = !is_path && (names_secret(&key) || names_secret(&self.value.to_lowercase()));
        // A URL may have a password, and the path of a webhook is one.
        let has_private_url = self.value.split_once("://").is_some_and(|(scheme, rest)| {
            rest.contains(['@', '?']) || (rest.contains('/') && scheme != "\"s3")
        });
        format!("  {sign} {} = {}", self.key, if is_secret || has_private_url { HIDDEN } else { &self.value })
    }
}

fn changed_lines(old: &str, new: &str, separator: &str) -> Vec<Line> {
    let mut lines = Vec::new();
    for change in TextDiff::from_lines(old, new).iter_all_changes() {
        let text = change.value().trim();
        if change.tag() != ChangeTag::Equal && !text.is_empty() && !text.starts_with('#') {
            let section = text.strip_suffix(':').map(|name| (name, "{…}"));
            let (key, value) = text.split_once(separator).or(section).unwrap_or(("", text));
            lines.push(Line {
                is_added: change.tag() == ChangeTag::Insert,
                key: key.into(),
                value: value.into(),
            });
        }
    }
    lines
}

type Values = BTreeMap<String, String>;

fn changed_keys(old: &Values, new: &Values) -> Vec<Line> {
    let mut lines = Vec::new();
    for key in BTreeSet::from_iter(old.keys().chain(new.keys())) {
        if old.get(key) != new.get(key) {
            let line = |is_added, value: &String| Line { is_added, key: key.clone(), value: value.clone() };
            lines.extend(old.get(key).map(|value| line(false, value)));
            lines.extend(new.get(key).map(|value| line(true, value)));
        }
    }
    lines
}

/// The values of a TOML document by their dotted keys.
pub(super) fn flatten(text: &str) -> Option<Values> {
    let mut values = Values::new();
    text.parse::<Table>().ok()?.iter().for_each(|(key, value)| collect(key.clone(), value, &mut values));
    Some(values)
}

fn collect(key: String, value: &Value, values: &mut Values) {
    match value {
        Value::Table(table) if !table.is_empty() => {
            table.iter().for_each(|(name, value)| collect(format!("{key}.{name}"), value, values));
        }
        Value::Array(items) if items.iter().any(Value::is_table) => {
            items
                .iter()
                .enumerate()
                .for_each(|(index, item)| collect(format!("{key}[{index}]"), item, values));
        }
        _ => drop(values.insert(key, value.to_string())),
    }
}

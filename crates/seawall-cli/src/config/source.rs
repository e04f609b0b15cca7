//! Adds the file, line and value to a problem, by looking up the key that the problem starts with.

use std::path::PathBuf;

use seawall_net::auth::redact;
use toml::de::{DeTable, DeValue};

/// Longer values, such as a list of many backends, are left to the line number.
const VALUE_LEN_MAX: usize = 80;

/// The text of a configuration file.
#[derive(Debug, Clone)]
pub(super) struct Source {
    pub(super) path: PathBuf,
    pub(super) name: String,
    pub(super) text: String,
}

impl Source {
    /// Turns `KEY: advice` into `KEY: advice (FILE:LINE: key = value)`. A key that the file lacks gets the
    /// line of its section. The `overridden` keys are left alone.
    pub(super) fn locate(&self, problems: &mut [String], overridden: &[String]) {
        let Ok(root) = DeTable::parse(&self.text) else { return };
        let root = DeValue::Table(root.into_inner());
        for problem in problems {
            let Some((key, message)) = problem.split_once(": ") else { continue };
            if overridden.iter().any(|outer| is_within(key, outer)) {
                continue;
            }
            let unknown = message.strip_prefix("unknown field `").and_then(|rest| rest.split('`').next());
            let path = unknown.map_or_else(|| key.to_owned(), |field| format!("{key}.{field}"));
            // An unknown key, a URL or a variable may hold a password.
            let is_variable =
                key.ends_with("pass_env") || super::app::is_environment(&Vec::from_iter(key.split('.')));
            let shows_value = unknown.is_none() && !key.ends_with("url") && !is_variable;
            if let Some(place) = self.find(&root, &path, shows_value) {
                *problem = format!("{problem} ({place})");
            }
        }
    }

    fn find(&self, root: &DeValue<'_>, path: &str, shows_value: bool) -> Option<String> {
        let (mut value, mut rest, mut found) = (root, path, None);
        while let Some((name, child, after)) = child(value, rest) {
            (value, rest, found) = (child.get_ref(), after, Some((name, child.span())));
        }
        let (name, span) = found?;
        let line = self.text.get(..span.start)?.matches('\n').count() + 1;
        let text = self.text.get(span)?;
        let is_section = value.is_table() || text.starts_with("[[");
        let is_short = text.len() <= VALUE_LEN_MAX && !text.contains('\n');
        Some(if shows_value && is_short && !is_section {
            format!("{}:{line}: {name} = {}", self.name, redact(text))
        } else {
            format!("{}:{line}", self.name)
        })
    }
}

/// The first step of `path` below `value`: its name, its value, and the rest of the path.
fn child<'v, 'i, 'p>(
    value: &'v DeValue<'i>,
    path: &'p str,
) -> Option<(&'p str, &'v toml::Spanned<DeValue<'i>>, &'p str)> {
    let path = path.strip_prefix('.').unwrap_or(path);
    if let Some(indexed) = path.strip_prefix('[') {
        let (index, rest) = indexed.split_once(']')?;
        let name = &path[..path.len() - rest.len()];
        return Some((name, value.get(index.parse::<usize>().ok()?)?, rest));
    }
    // A pool's name may contain dots, so the path cannot be split first.
    let matching = value.as_table()?.iter().filter(|(key, _)| is_within(path, key.get_ref()));
    let (key, child) = matching.max_by_key(|(key, _)| key.get_ref().len())?;
    let (name, rest) = path.split_at(key.get_ref().len());
    Some((name, child, rest))
}

/// Whether `key` is `outer` or a key below it.
pub(super) fn is_within(key: &str, outer: &str) -> bool {
    key.strip_prefix(outer).is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
}

//! The registry's keys, as a tree that can only be read.

use std::collections::BTreeSet;

use askama::Template;
use axum::response::Response;
use seawall_cluster::registry::{KeyPath, KeyValue, RegistryApi};
use seawall_cluster::tokens::PREFIX as TOKENS;
use seawall_net::access::{Level, Resource};

use super::page::{Page, in_time};
use super::registry::ROWS_MAX;
use super::view;

/// Of a value. The page is fetched every second.
const SHOWN_CHARS_MAX: usize = 32 << 10;

#[derive(Template)]
#[template(path = "keys.html")]
struct KeysPage<'a> {
    page: &'a Page,
    prefix: &'a str,
    /// Whole keys, and the prefixes of deeper ones.
    entries: Result<BTreeSet<&'a str>, &'a String>,
}

#[derive(Template)]
#[template(path = "key.html")]
struct KeyPage<'a> {
    prefix: &'a str,
    key: Result<Option<Key>, &'a String>,
}

struct Key {
    facts: Vec<(&'static str, String)>,
    /// The text, or why it is not shown.
    value: Result<String, &'static str>,
}

pub(super) async fn list(page: &Page) -> Response {
    let prefix = page.query.get("prefix").unwrap_or_default();
    let request = KeyPath::escaped(prefix).get().stale();
    // A prefix is shown if a readable key is below it, and only the whole list tells.
    let request = if page.is_registry_filtered() { request.names() } else { request.child_names() };
    let response = in_time(page.console.context.peers.read::<String>(request)).await;

    let entries = response.as_ref().map(|keys| {
        let readable = keys.iter().map(String::as_str).filter(|key| may_read(page, key));
        readable
            .filter_map(|key| {
                Some(key.strip_prefix(prefix)?.find('/').map_or(key, |at| &key[..=prefix.len() + at]))
            })
            .collect()
    });
    page.live("Registry", &KeysPage { page, prefix, entries })
}

pub(super) async fn show(page: &Page) -> Response {
    let name = page.query.get("key").unwrap_or_default();
    if !may_read(page, name)
        && let Err(problem) = page.require("registry", Level::Read)
    {
        return page.error(&problem);
    }

    let request = KeyPath::escaped(name).get().stale();
    let response = in_time(page.console.context.peers.read::<KeyValue>(request)).await;
    let key = response.as_ref().map(|entries| entries.iter().find(|entry| entry.key == name).map(key));
    page.live("Registry", &KeyPage { prefix: name, key })
}

/// The registry's own rule: no prefix covers the tokens' keys.
fn may_read(page: &Page, key: &str) -> bool {
    page.allows(
        "registry",
        Level::Read,
        if key.starts_with(TOKENS) { Resource::Whole } else { Resource::Key(key) },
    )
}

fn key(entry: &KeyValue) -> Key {
    let mut facts = vec![
        ("Size", view::count(entry.value.len(), "byte")),
        ("Modify index", entry.modify_index.to_string()),
        ("Flags", entry.flags.to_string()),
    ];
    // Not the session's id, with which it can be destroyed.
    facts.extend(entry.session().map(|_| ("Lock", "held by a session".to_owned())));
    let value = match String::from_utf8(entry.value.clone()) {
        _ if entry.key.starts_with(TOKENS) => Err("The console never shows the hashes of tokens."),
        Ok(value) if value.is_empty() => Err("The value is empty."),
        Ok(value) if value.chars().count() <= SHOWN_CHARS_MAX => Ok(value),
        Ok(_) => Err("The value is too long to show. Use `seawall registry kv get`."),
        Err(_) => Err("The value is not text. Use `seawall registry kv get`."),
    };
    Key { facts, value }
}

/// Each part of a key or prefix, with the prefix that ends in it.
fn crumbs(path: &str) -> Vec<(&str, &str)> {
    let mut end = 0;
    let crumb = |part| {
        end += str::len(part);
        (part, &path[..end])
    };
    path.split_inclusive('/').map(crumb).collect()
}

fn last_part(path: &str) -> &str {
    path.split_inclusive('/').next_back().unwrap_or_default()
}

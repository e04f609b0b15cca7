//! The registry's keys, as a tree that can only be read.

use std::collections::BTreeSet;

use askama::Template;
use axum::response::Response;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use http::{Method, StatusCode};
use seawall_cluster::tokens::PREFIX as TOKENS;
use seawall_net::access::{Level, Resource};
use serde_json::Value;

use super::page::{Page, in_time};
use super::registry::ROWS_MAX;
use super::view::{self, items, text};
use crate::peers;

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
    // A prefix is shown if a readable key is below it, and only the whole list tells.
    let separator = if page.is_registry_filtered() { "" } else { "&separator=/" };
    let response = read(page, prefix, &format!("&keys{separator}")).await;
    let entries = response.as_ref().map(|keys| {
        let readable = items(keys).map(text).filter(|key| may_read(page, key));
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
    let response = read(page, name, "").await;
    let key = response.as_ref().map(|entries| items(entries).find(|entry| entry["Key"] == name).map(key));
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

/// `null` if nothing matches.
async fn read(page: &Page, key: &str, options: &str) -> Result<Value, String> {
    let path = format!("/v1/kv/{}?stale{options}", view::encoded(key));
    let response = in_time(page.console.context.peers.registry(Method::GET, &path, Bytes::new())).await?;
    if response.status() == StatusCode::NOT_FOUND { Ok(Value::Null) } else { peers::json(response) }
}

fn key(entry: &Value) -> Key {
    let bytes = STANDARD.decode(text(&entry["Value"])).unwrap_or_default();
    let mut facts = vec![
        ("Size", view::count(bytes.len(), "byte")),
        ("Modify index", entry["ModifyIndex"].to_string()),
        ("Flags", entry["Flags"].to_string()),
    ];
    // Not the session's id, with which it can be destroyed.
    facts.extend(entry["Session"].as_str().map(|_| ("Lock", "held by a session".to_owned())));
    let value = match String::from_utf8(bytes) {
        _ if text(&entry["Key"]).starts_with(TOKENS) => Err("The console never shows the hashes of tokens."),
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

//! One value in each system with a cache or a replica, whose version only rises, for finding stale reads.

use std::time::Duration;

use http::{Method, header};
use parking_lot::Mutex;
use seawall_rig::Client;
use serde_json::{Value as Json, json};

use super::api::{self, get, number, request};
use super::journal::System;
use super::setup::{GRAPH_PORT, LINKS_PORT, REGISTRY_PORT};
use crate::scenario::fleet::wire;

/// Short, so that a reader or writer soon tries again.
const TIMEOUT: Duration = Duration::from_secs(2);

const KEY: &str = "/v1/kv/register";

pub(super) enum Register {
    /// An object; the graph counts its versions.
    Graph { id: u64 },
    /// A key, whose version is its `ModifyIndex`.
    Registry { reads_stale: bool },
    /// A link cannot change, so version N is the Nth of these links, and a write deletes its predecessor.
    Links { codes: Mutex<Vec<String>> },
}

/// A response that has the value.
pub(super) struct Observation {
    pub(super) version: u64,
    pub(super) is_marked_stale: bool,
}

impl Register {
    pub(super) fn system(&self) -> System {
        match self {
            Register::Graph { .. } => System::Graph,
            Register::Registry { .. } => System::Registry,
            Register::Links { .. } => System::Links,
        }
    }

    pub(super) fn port(&self) -> u16 {
        match self {
            Register::Graph { .. } => GRAPH_PORT,
            Register::Registry { .. } => REGISTRY_PORT,
            Register::Links { .. } => LINKS_PORT,
        }
    }

    /// How long after a write an unmarked read may still miss it.
    pub(super) fn lag_max(&self) -> Duration {
        match self {
            // Its reads are linearizable.
            Register::Registry { .. } => Duration::ZERO,
            // A follower that has not confirmed the change stream for this long marks its responses.
            Register::Graph { .. } => Duration::from_secs(1),
            // Links has no lease, so it needs time to notice that its change stream is silent.
            Register::Links { .. } => Duration::from_secs(5),
        }
    }

    /// Tries once to raise the version, and returns the version that is then committed.
    pub(super) async fn write(&self, client: &mut Client) -> Option<u64> {
        let mut call = async |request| api::parse(&client.send(request, TIMEOUT).await.ok()?).ok();
        match self {
            Register::Graph { id } => {
                let update = request(
                    Method::PATCH,
                    &format!("/v1/objects/{id}"),
                    &json!({"set": {"name": "updated"}}),
                );
                number(&call(update).await?["version"])
            }
            Register::Registry { .. } => {
                // An unchanged value would keep its index.
                let before = call(get(KEY)).await.unwrap_or_default();
                call(request(Method::PUT, KEY, &json!([before[0]["ModifyIndex"]]))).await?;
                number(&call(get(KEY)).await?[0]["ModifyIndex"])
            }
            Register::Links { codes } => {
                let count = codes.lock().len();
                let previous = codes.lock().last().cloned();
                let key = format!("drill-register-version-{count}");
                let created =
                    client.send(wire::create(&key, &format!("https://example.com/{key}")), TIMEOUT).await;
                let code = wire::parse_created(&created.ok()?).ok()?;
                if let Some(previous) = previous {
                    let delete = request(Method::DELETE, &format!("/api/v1/links/{previous}"), &Json::Null);
                    api::parse(&client.send(delete, TIMEOUT).await.ok()?).ok()?;
                }
                codes.lock().push(code);
                Some(count as u64)
            }
        }
    }

    /// Reads once. `last_seen` is the reader's own state: the link that its server still has.
    pub(super) async fn read(&self, client: &mut Client, last_seen: &mut usize) -> Option<Observation> {
        match self {
            Register::Graph { id } => {
                let response = client.send(get(&format!("/v1/objects/{id}")), TIMEOUT).await.ok()?;
                let version = number(&api::parse(&response).ok()?["version"])?;
                Some(Observation {
                    version,
                    is_marked_stale: response.headers().contains_key("seawall-stale"),
                })
            }
            Register::Registry { reads_stale } => {
                let query = if *reads_stale { "?stale" } else { "" };
                let response = client.send(get(&format!("{KEY}{query}")), TIMEOUT).await.ok()?;
                let version = number(&api::parse(&response).ok()?[0]["ModifyIndex"])?;
                Some(Observation { version, is_marked_stale: false })
            }
            Register::Links { codes } => {
                let code = codes.lock().get(*last_seen)?.clone();
                let response = client.send(wire::follow(&code), TIMEOUT).await.ok()?;
                if wire::parse_redirect(&response).ok()?.is_none() {
                    *last_seen = codes.lock().len() - 1;
                    return None;
                }
                let cache_control = response.headers().get(header::CACHE_CONTROL)?.to_str().ok()?;
                Some(Observation {
                    version: *last_seen as u64,
                    is_marked_stale: cache_control.contains("no-store"),
                })
            }
        }
    }
}

/// Creates a graph object, at version 1.
pub(super) async fn create_object(client: &mut Client) -> Option<u64> {
    let create =
        request(Method::POST, "/v1/objects", &json!({"type": "user", "fields": {"name": "created"}}));
    number(&api::parse(&client.send(create, TIMEOUT).await.ok()?).ok()?["id"])
}

//! Reads from Patroni's keys which standbys it would promote.
//!
//! In synchronous mode these are the ones in the key `sync`. Every promotion empties that list for a few seconds, also one
//! in place after a crash. PostgreSQL does not show this: `synchronous_standby_names` is set up to 2 s before the key.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use bytes::Bytes;
use http::{HeaderValue, Method};
use seawall_cluster::registry::{KeyPath, KeyValue, PATRONI_NAMESPACE};
use serde_json::Value;

use crate::collect::catalog::split;
use crate::peers::PeerClient;
use crate::regions::patroni::is_on;

/// A Patroni cluster that takes writes in synchronous mode.
#[derive(Debug, Clone)]
pub struct SynchronousCluster {
    pub(super) members: Vec<Member>,
}

#[derive(Debug, Clone)]
pub(super) struct Member {
    /// `HOST:PORT` of its PostgreSQL server.
    pub(super) address: String,
    /// Whether the key `sync` names it as a standby.
    pub(super) is_synchronous: bool,
    /// Whether it has the tag `nosync`, and is therefore never named.
    pub(super) is_excluded: bool,
}

/// Asks the servers of one registry, each given as `HOST:PORT`.
///
/// Empty if none shows the keys: the database may not use Patroni, or Patroni may not use this registry.
pub async fn read(
    client: &PeerClient,
    servers: &[String],
    token: Option<&HeaderValue>,
) -> Vec<SynchronousCluster> {
    let all_keys = || KeyPath::new(&format!("{PATRONI_NAMESPACE}/")).get().recurse();
    // While the registry has no leader, Patroni cannot change its keys either.
    for request in [all_keys().consistent(), all_keys().stale()] {
        for server in servers {
            if let Some(entries) = read_keys(client, server, &request.path, token).await {
                return parse(&entries.iter().map(decode).collect());
            }
        }
    }
    Vec::new()
}

async fn read_keys(
    client: &PeerClient,
    server: &str,
    path: &str,
    token: Option<&HeaderValue>,
) -> Option<Vec<KeyValue>> {
    let (host, port) = split(server)?;
    let addr = SocketAddr::new(client.resolve(host).await.ok()?[0], port);
    let response = client.call(addr, (Method::GET, path), token, Bytes::new()).await.ok()?;
    KeyValue::parse(&response).ok()
}

fn decode(entry: &KeyValue) -> (String, Value) {
    (entry.key.clone(), serde_json::from_slice(&entry.value).unwrap_or_default())
}

/// `keys` are by their full names.
pub(super) fn parse(keys: &BTreeMap<String, Value>) -> Vec<SynchronousCluster> {
    let mut clusters = Vec::new();
    for (key, config) in keys {
        if let Some(prefix) = key.strip_suffix("/config")
            && is_on(&config["synchronous_mode"])
            && !config["standby_cluster"].is_object()
        {
            clusters.push(SynchronousCluster { members: members(keys, prefix) });
        }
    }
    clusters
}

fn members(keys: &BTreeMap<String, Value>, prefix: &str) -> Vec<Member> {
    let sync = keys.get(&format!("{prefix}/sync"));
    let standbys = sync.and_then(|sync| sync["sync_standby"].as_str()).unwrap_or_default();
    let directory = format!("{prefix}/members/");

    let mut members = Vec::new();
    for (key, member) in keys {
        let Some(name) = key.strip_prefix(directory.as_str()) else { continue };
        // Such as `postgres://db1:5432/postgres`.
        let url = member["conn_url"].as_str().unwrap_or_default();
        members.push(Member {
            address: url.split('/').nth(2).unwrap_or_default().to_owned(),
            is_synchronous: standbys.split(',').any(|standby| standby.trim() == name),
            is_excluded: is_on(&member["tags"]["nosync"]),
        });
    }
    members
}

//! Finds the registry servers that share a catalog node, and says how to give each its own.

use bytes::Bytes;
use http::{HeaderValue, Method};
use seawall_registry::servers::NODE_NAME;
use serde_json::Value;

use super::report::Row;
use crate::cmd::peers::PeerClient;
use crate::up::System;

const SERVERS: &str = "/v1/catalog/service/consul?stale";

/// Asks the first registry in `rows` that is ready. Empty if there is nothing to change.
pub(super) async fn advice(client: &PeerClient, rows: &[Row], token: Option<&HeaderValue>) -> Vec<String> {
    for row in
        rows.iter().filter(|row| row.instance.system == System::Registry.name() && row.instance.is_active())
    {
        let Some(addr) = &row.instance.addr else { continue };
        let token = token.filter(|_| row.instance.is_trusted);
        if let Ok(response) = client.call(*addr, (Method::GET, SERVERS), token, Bytes::new()).await
            && let Ok(servers) = serde_json::from_slice::<Vec<Value>>(response.body())
        {
            return describe(&servers);
        }
    }
    Vec::new()
}

fn describe(servers: &[Value]) -> Vec<String> {
    let shares_name =
        |server: &&Value| server["ServiceMeta"].get(NODE_NAME).is_some_and(|name| *name != server["Node"]);
    let sharing: Vec<&Value> = servers.iter().filter(shares_name).collect();
    let Some(first) = sharing.first() else { return Vec::new() };

    let summary = format!(
        "registry servers share the catalog node {}, so services with the same ID on different machines replace each \
         other. To make each its own node, restart one at a time with this setting (docs/registry/nodes.md):",
        first["ServiceMeta"][NODE_NAME]
    );
    let setting = |server: &&Value| {
        format!(
            "  on {}: registry.node_name = {}",
            server["Address"].as_str().unwrap_or_default(),
            server["Node"]
        )
    };
    [summary].into_iter().chain(sharing.iter().map(setting)).collect()
}

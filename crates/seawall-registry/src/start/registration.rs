//! Registers the HTTP API as a service, for routes of the balancer.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use http::Method;
use seawall_cluster::{Discovery, Registration, Settings};
use seawall_net::host::Host;
use serde_json::Value;

use crate::servers::ID;
use crate::service::Registry;

const NAME: &str = "registry";
/// As for the other systems.
const HEARTBEAT_TTL: Duration = Duration::from_secs(10);
/// How often a server looks whether the catalog lists it.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(crate) fn register_api(registry: &Registry, addr: SocketAddr, mut discovery: Settings, host: &Host) {
    // The catalog then starts as Consul's does, and `consul` is the only name for the API.
    let is_local = host.node().advertise.is_none() && host.node().tls.is_none();
    if is_local || registry.is_isolated {
        return;
    }

    let id = registry.me.id.clone();
    let mut registration = Registration::new(NAME, addr, HEARTBEAT_TTL);
    registration.meta.insert(ID.to_owned(), id.clone());
    // Other systems withhold a token that may not be meant for the registry, but these are the registry's own.
    discovery.token = discovery.token.or_else(|| host.node().tokens.credential());
    let discovery = Discovery::start(discovery, host);

    if registry.cluster().restore_wait.is_none() && !registry.state.machine().was_restored() {
        return discovery.register(registration);
    }

    tracing::info!("this registry was restored, so it registers its API only in its own cluster's catalog");
    let tasks = host.tasks.clone();
    host.tasks.critical("registry registration", async move {
        let admitted = async {
            while !may_register(&discovery, &id).await {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            () = admitted => discovery.register(registration),
            _ = tasks.stopping() => {}
        }
    });
}

/// False while the catalog is that of other servers. In a restored copy, `discovery.registry` may name the original,
/// whose balancers would then send clients here.
async fn may_register(discovery: &Discovery, id: &str) -> bool {
    let response =
        match discovery.registries().call(Method::GET, "/v1/catalog/service/consul", Bytes::new()).await {
            Ok(response) => response,
            // A token may be good for nothing but this registration.
            Err(reason) => return reason.contains("Permission denied"),
        };

    let servers: Vec<Value> = serde_json::from_slice(response.body()).unwrap_or_default();
    let ids: Vec<&str> = servers.iter().filter_map(|server| server["ServiceMeta"][ID].as_str()).collect();
    ids.is_empty() || ids.contains(&id)
}

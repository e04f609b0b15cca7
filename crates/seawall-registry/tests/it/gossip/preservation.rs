//! Self-preservation over several nodes, each with too few instances for a mass loss of its own.

use std::time::Duration;

use seawall_registry::Config;
use seawall_testkit::wait::eventually;
use serde_json::Value;

use super::{config, instances, joined, seeds};
use crate::harness::{TestRegistry, registry_with};

const STATUS: &str = "/v1/operator/self-preservation";

fn unprobed(name: &str, seeds: &[String]) -> Config {
    let mut config = config(name, seeds);
    (config.self_preservation.probe, config.self_preservation.window) = (false, Duration::from_secs(1));
    config
}

/// Three nodes with six instances each.
async fn cluster() -> [TestRegistry; 3] {
    let a = registry_with(unprobed("a", &[])).await;
    let b = joined(registry_with(unprobed("b", &seeds(&a).await)).await).await;
    let c = joined(registry_with(unprobed("c", &seeds(&a).await)).await).await;
    let nodes = [a, b, c];
    for number in 0..18 {
        nodes[number % 3].register_web(&format!("web-{number}"), "1h").await;
    }
    for node in &nodes {
        eventually("all are known", async || instances(node.addr).await.len() == 18).await;
    }
    nodes
}

async fn status(node: &TestRegistry) -> Value {
    node.get(STATUS).await.json()
}

async fn passing(node: &TestRegistry) -> usize {
    node.count("/v1/health/service/web?passing").await
}

#[tokio::test]
async fn mass_loss_is_held_and_released_at_any_node() {
    let [a, b, c] = cluster().await;
    let silence =
        async |number: usize| [&a, &b][number % 3].register_web(&format!("web-{number}"), "8s").await;
    futures_util::future::join_all((0..18).filter(|number| number % 3 < 2).map(silence)).await;
    for node in [&a, &b, &c] {
        eventually("twelve are held", async || {
            let groups = status(node).await["Groups"].as_array().unwrap().clone();
            groups.iter().filter_map(|group| group["Held"].as_u64()).sum::<u64>() == 12
        })
        .await;
        assert_eq!(passing(node).await, 18);
    }
    eventually("c's metric covers them", async || c.metric("self_preservation_held") == 12).await;

    for node in [&a, &b, &c] {
        eventually("they are evicted", async || {
            // A stall of a second renews all leases, and their next expiry is held again.
            c.put_ok(&format!("{STATUS}/release"), "").await;
            passing(node).await == 6
        })
        .await;
        eventually("nothing is held", async || status(node).await["Held"] == 0).await;
    }
}

#[tokio::test]
async fn one_dead_instance_is_evicted() {
    let [a, _b, c] = cluster().await;
    a.register_web("web-0", "1s").await;
    eventually("it is evicted", async || passing(&c).await == 17).await;
    assert_eq!([&a, &c].map(|node| node.metric("self_preservation_entries_total")), [0, 0]);
}

//! The discovery client against two datacenters.

use std::time::Duration;

use seawall_cluster::discovery::{DATACENTER_KEY, Section};
use seawall_cluster::{Discovery, Freshness, Registration, Settings, Snapshot};
use seawall_net::host::Host;
use seawall_net::listeners::{Exposure, Listeners};
use seawall_net::node::Node;
use seawall_testkit::wait::eventually;
use serde_json::json;
use tokio::sync::watch;

use super::federate;

async fn wait_for(watch: &watch::Receiver<Snapshot>, addresses: &[&str], has: impl Fn(Freshness) -> bool) {
    eventually(&format!("the instances are {addresses:?}"), async || {
        let Snapshot { instances, freshness } = watch.borrow().clone();
        has(freshness)
            && instances.iter().map(|instance| instance.addr.to_string()).eq(addresses.iter().copied())
    })
    .await;
}

#[tokio::test]
async fn only_look_ups_that_opt_in_fail_over_and_they_return() {
    let [dc1, dc2] = federate(["dc1", "dc2"]).await;
    for service in ["web", "db"] {
        dc2.register(service, "10.2.0.1", "passing").await;
    }
    for service in ["payments", "only-here"] {
        dc1.register(service, "10.1.0.1", "passing").await;
    }
    dc2.call("PUT", "/v1/kv/config/a", "", "far").await;
    let section: Section = serde_json::from_value(json!({
        "registry": [dc1.proxy.address()],
        "fallback_registry": [dc2.addr],
        "service": {
            "web": {"fallback": true},
            "only-here": {"fallback": true},
            "payments": {"when_unreachable": "fail-closed", "stale_max": "0s"},
        },
    }))
    .unwrap();
    let (mut node, cache) = (Node::default(), tempfile::tempdir().unwrap());
    section.apply(&mut node, "");
    let host =
        Host { listeners: Listeners::for_node(Exposure::default(), node), ..seawall_testkit::host("test") };
    let settings = Settings { config: section.config(), token: None, cache_dir: cache.path().to_owned() };
    let discovery = Discovery::start(settings, &host);
    let [web, db, payments, only_here] =
        ["web", "db", "payments", "only-here"].map(|service| discovery.watch_with_fallback(service));
    let (local_web, keys) = (discovery.watch("web"), discovery.watch_keys("config/"));
    discovery.register(Registration::new("own", "127.0.0.1:1".parse().unwrap(), Duration::from_secs(1)));
    let (is_fresh, is_cached) = (|f| f == Freshness::Fresh, |f| matches!(f, Freshness::Cached { .. }));

    wait_for(&web, &["10.2.0.1:443"], is_fresh).await;
    assert_eq!(web.borrow().instances[0].meta[DATACENTER_KEY], "dc2");
    wait_for(&db, &[], is_fresh).await;
    wait_for(&local_web, &[], is_fresh).await;
    dc1.register("web", "10.1.0.1", "passing").await;
    for watch in [&web, &local_web, &payments, &only_here] {
        wait_for(watch, &["10.1.0.1:80"], is_fresh).await;
    }

    dc1.silence();
    wait_for(&web, &["10.2.0.1:443"], is_fresh).await;
    dc2.wait_for_status("dc1", "", |status| status["Status"] == "lost").await;
    wait_for(&payments, &[], |freshness| freshness == Freshness::Expired).await;
    wait_for(&db, &[], is_cached).await;
    wait_for(&local_web, &["10.1.0.1:80"], is_cached).await;
    wait_for(&only_here, &["10.1.0.1:80"], is_cached).await;
    assert!(keys.borrow().as_ref().is_none_or(|keys| keys.is_empty()));
    assert_eq!(dc2.get("/v1/catalog/service/own").await.text(), "[]");

    dc1.proxy.clear_all();
    for watch in [&web, &payments] {
        wait_for(watch, &["10.1.0.1:80"], is_fresh).await;
    }
}

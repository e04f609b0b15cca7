//! Tombstones of removed servers and Patroni members.

use seawall_registry::removed::{patroni_key, server_key};

use crate::cluster::{has_len, start_cluster, wait_until};
use crate::harness::{registry, registry_in};

#[tokio::test(flavor = "multi_thread")]
async fn removed_server_is_refused_until_its_tombstone_is_deleted() {
    let (fixture, mut nodes) = start_cluster(4).await;
    let tombstone = format!("/v1/kv/{}", server_key(&fixture.ports[2].to_string()));
    nodes[0].put_ok(&tombstone, "[]").await;
    // A tombstone alone costs no voter its part.
    nodes[2].put_ok("/v1/kv/earlier", "1").await;

    nodes.remove(2).stop().await;
    nodes[0].put_ok("/v1/kv/later", "1").await;
    nodes[0].put_ok("/v1/agent/force-leave/n2", "").await;
    let removed = fixture.start(2).await;

    // A new server, which starts later and has more to do, joins in the meantime.
    let mut config = fixture.config(3);
    config.cluster.votes = true;
    let _new = registry_in(fixture.dirs[3].path(), config).await.unwrap();
    assert_eq!(removed.put("/v1/kv/refused", "1").await.status, 500);
    assert_ne!(removed.get("/v1/kv/later?stale").await.status, 200);
    let new_address = fixture.ports[3].to_string();
    wait_until(&nodes[0], "/v1/status/peers", |peers| peers.to_string().contains(&new_address)).await;
    assert!(has_len(3)(&nodes[0].get("/v1/status/peers").await.json()));

    nodes[0].call("DELETE", &tombstone, b"").await;
    wait_until(&nodes[0], "/v1/status/peers", has_len(4)).await;
    wait_until(&removed, "/v1/kv/later", has_len(1)).await;
}

#[tokio::test]
async fn removed_patroni_gets_neither_its_member_key_nor_the_leader_key() {
    let registry = registry().await;
    registry.put_ok(&format!("/v1/kv/{}", patroni_key("seawall", "db3")), "[]").await;
    registry.call("DELETE", "/v1/kv/?recurse", b"").await;
    let session = registry.put("/v1/session/create", "{}").await.json();
    let session = session["ID"].as_str().unwrap();

    for (key, value, is_allowed) in [
        ("seawall/members/db3", "{}", false),
        ("seawall/leader", "db3", false),
        ("seawall/members/db2", "{}", true),
        ("seawall/leader", "db2", true),
        ("other/members/db3", "{}", true),
    ] {
        let response = registry.put(&format!("/v1/kv/patroni/{key}?acquire={session}"), value).await;
        let expected = if is_allowed { "true" } else { "db3 was removed" };
        assert!(response.text().contains(expected), "{key}: {}", response.text());
    }
}

//! A standby that lags, is lost, is promoted or is rebuilt.

use seawall_store::limits::REGISTRATION_EVERY;
use seawall_testkit::needs;

use super::*;

/// A primary, its standby and a process on each. The edge has cached the link `known`.
async fn sites() -> (Cluster, Cluster, Node, Node) {
    let primary = primary(&[]).await;
    let standby = standby_of(&primary).await;
    let full = Node::full(&primary.url()).await;
    full.create(json!({"alias": "known"})).await;
    let edge = Node::edge(&reader(&standby)).await;
    edge.wait_for("known", TO_OLD).await;
    (primary, standby, full, edge)
}

#[tokio::test]
async fn lagging_standby_is_stale_and_an_idle_primary_is_not() {
    needs!(POSTGRES);
    let (primary, standby, full, edge) = sites().await;
    full.create(json!({"alias": "uncached"})).await;
    wait_for_replay(&primary, &standby).await;
    pause_replay(&standby).await;
    edge.outlast_bound_until_stale("known").await;
    edge.wait_for("uncached", STALE_OLD).await;
    edge.wait_for_refusal("unknown").await;
    edge.wait_for_readiness(200, "the standby is behind").await;
    eventually("the gauge is set", async || edge.process.metric("seawall_links_shards_behind") == 1).await;

    // No link changes from here on. The full process's heartbeat alone shows that the standby is current.
    sql(&standby, "SELECT pg_wal_replay_resume()");
    full.clock.advance_monotonic(REGISTRATION_EVERY);
    edge.wait_for("known", TO_OLD).await;
    edge.wait_for("unknown", "404").await;
}

#[tokio::test]
async fn cache_is_served_stale_while_the_standby_is_lost_and_kept_across_its_restart() {
    needs!(POSTGRES);
    let (_primary, mut standby, full, edge) = sites().await;
    standby.freeze(true).unwrap();
    edge.wait_for("known", STALE_OLD).await;
    assert_eq!(edge.visit("unknown").await, "503");
    standby.freeze(false).unwrap();
    standby.crash().await.unwrap();
    edge.wait_for_readiness(503, "cannot reach the store").await;
    full.edit("known").await;
    edge.wait_for("known", STALE_OLD).await;
    assert_eq!(edge.visit("unknown").await, "503");
    standby.start().await.unwrap();
    edge.wait_for("known", TO_NEW).await;
    assert_eq!(edge.set.outdated(), None);
}

#[tokio::test]
async fn promoted_standby_is_current_and_its_new_history_is_followed() {
    needs!(POSTGRES);
    let (mut primary, standby, full, mut edge) = sites().await;
    primary.crash().await.unwrap();
    full.process.stop().await;
    edge.outlast_bound_until_stale("known").await;
    standby.promote();
    edge.wait_for("unknown", "404").await;
    edge.wait_for("known", TO_OLD).await;
    let full = Node::full(&standby.url()).await;
    assert_eq!(edge.reopen().await, Outdated::Diverged);
    edge.wait_for("known", TO_OLD).await;
    full.edit("known").await;
    edge.wait_for("known", TO_NEW).await;
}

/// The second host stands for a standby that was rebuilt from an older backup, and then for one that follows a new
/// primary. The test records the new lineage as writers do that miss no commit: without a new history.
#[tokio::test]
async fn older_standby_is_not_used_and_its_promotion_empties_the_cache() {
    needs!(POSTGRES);
    let mut primary = primary(&[]).await;
    let full = Node::full(&primary.url()).await;
    full.create(json!({"alias": "known"})).await;
    let mut ahead = standby_of(&primary).await;
    let mut older = primary.start_standby("older", &[]).await.unwrap();
    older.stop().await.unwrap();
    let both = format!("postgres://reader@{},{}/postgres", ahead.address(), older.address());
    full.edit("known").await;
    wait_for_replay(&primary, &ahead).await;
    let mut edge = Node::edge(&both).await;
    edge.wait_for("known", TO_NEW).await;

    primary.crash().await.unwrap();
    ahead.crash().await.unwrap();
    older.start().await.unwrap();
    let (shard, stream) = (edge.set.get(0).clone(), seawall_store::Position(0));
    eventually("the older standby is rejected", async || {
        shard.changes(stream, 1).await.is_err_and(|error| error.to_string().contains("lacks commits"))
    })
    .await;
    edge.wait_for("known", &format!("{TO_NEW} stale")).await;
    assert_eq!(edge.visit("unknown").await, "503");

    older.promote();
    sql(&older, "UPDATE links_0.sw_meta SET value = '0/2/0' WHERE name = 'server_lineage'");
    assert_eq!(edge.reopen().await, Outdated::Promoted);
    edge.wait_for("known", TO_OLD).await;
}

//! The same tiers in front of PostgreSQL: its changes are followed too, and its absence is survived.

use seawall_store::cache::Tier;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::servers::redis::nodes::Node;

use super::faults::{empty, under_load};
use super::shared::url;
use super::{World, eventually, text};

#[tokio::test]
async fn changes_on_postgresql_are_heard_and_while_it_is_away_what_was_known_is_the_answer() {
    let mut server = Cluster::start_new(&[]).await.unwrap();
    let redis = Node::start().await.unwrap();
    let world = World::on(Some(server.url()));
    let (a, b) = (world.process(&url(&redis)).await, world.process(&url(&redis)).await);
    for value in ["1", "2", "3"] {
        a.put("a", value).await;
        eventually("the change", async || b.get("a").await.0.as_deref() == Some(value)).await;
    }
    server.crash().await.unwrap();
    let stale = b.cache.fetch(0, &"a".into(), false, b.question("a")).await.unwrap();
    assert_eq!((stale.value.map(text).as_deref(), stale.tier, stale.is_stale), (Some("3"), Tier::App, true));
    server.start().await.unwrap();
    a.put("a", "4").await;
    eventually("the change after the crash", async || b.get("a").await.0.as_deref() == Some("4")).await;
}

#[tokio::test]
async fn redis_is_emptied_between_postgresql_and_its_readers() {
    let server = Cluster::start_new(&["fsync=off"]).await.unwrap();
    let redis = Node::start().await.unwrap();
    under_load(&World::on(Some(server.url())), &url(&redis), async || empty(&redis).await).await;
}

//! The cache in front of PostgreSQL: it follows its changes and survives its outages.

use seawall_store::cache::Tier;
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::servers::redis::nodes::Node;

use super::faults::{flush_repeatedly, under_load};
use super::shared::url;
use super::{Fixture, text};

#[tokio::test]
async fn follows_postgres_changes_and_serves_stale_during_outage() {
    needs!(POSTGRES, REDIS);
    let mut server = Cluster::start_new(&[]).await.unwrap();
    let redis = Node::start().await.unwrap();
    let fixture = Fixture::on(Some(server.url()));
    let (a, b) = fixture.two_processes(&url(&redis)).await;
    for value in ["1", "2", "3"] {
        a.put("a", value).await;
        b.until_value("a", value).await;
    }
    server.crash().await.unwrap();
    let stale = b.cache.fetch(0, &"a".into(), false, b.load("a")).await.unwrap();
    assert_eq!((stale.value.map(text).as_deref(), stale.tier, stale.is_stale), (Some("3"), Tier::App, true));
    server.start().await.unwrap();
    a.put("a", "4").await;
    b.until_value("a", "4").await;
}

#[tokio::test]
async fn survives_redis_flushes_with_postgres() {
    needs!(POSTGRES, REDIS);
    let server = Cluster::start_new(&[]).await.unwrap();
    let redis = Node::start().await.unwrap();
    under_load(&Fixture::on(Some(server.url())), &url(&redis), async || flush_repeatedly(&redis).await).await;
}

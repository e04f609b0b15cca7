//! Shards on two PostgreSQL servers, of which one is away when a process dies.

use seawall_drill::graph::client::GraphClient;
use seawall_drill::graph::resp::Reply;
use seawall_graph::id::{Id, LogicalShard};
use seawall_testkit::needs;
use seawall_testkit::servers::postgres::Cluster;
use seawall_testkit::wait::eventually;
use tokio::task::block_in_place;

use crate::harness::{Site, http_get, request};
use crate::reopened_store::metric;

const SYSTEMS: [&str; 3] = ["chat", "graph", "feed"];

/// Waits until every system is ready with a number of ranges in `expected`.
async fn until_serving(site: &Site, expected: std::ops::RangeInclusive<u64>) {
    for (system, addr) in SYSTEMS.into_iter().zip([site.chat, site.graph, site.feed]) {
        eventually(&format!("{system} is ready with {expected:?} ranges"), async || {
            block_in_place(|| {
                let owned = metric(addr, &format!("seawall_{system}_ranges_owned"));
                owned.is_some_and(|owned| expected.contains(&owned))
                    && http_get(addr, "/-/ready").status == 200
            })
        })
        .await;
    }
}

/// Ids in 25 logical shards of a storage shard.
fn ids_on(shard: usize) -> impl Iterator<Item = String> {
    let logical = (1..).map(LogicalShard).filter(move |logical| usize::from(logical.hk() >= 0) == shard);
    logical.take(25).map(|logical| Id::new(logical, 1).get().to_string())
}

async fn assert_writable(client: &mut GraphClient, from: usize, to: usize) {
    for (a, b) in ids_on(from).zip(ids_on(to).skip(1)) {
        let reply = client.send_with_retry(&["ASSOC.ADD", &a, "follows", &b]).await.unwrap();
        assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "cargo xtask verify scenarios"]
async fn survivor_stays_ready_and_serves_the_database_that_is_left() {
    needs!(POSTGRES);
    let mut servers = [Cluster::start_new(&[]).await.unwrap(), Cluster::start_new(&[]).await.unwrap()];
    let urls = format!("--set=store.url={:?}", servers.each_ref().map(Cluster::url));
    let shards = ["--set=chat.shards=2", "--set=graph.shards=2", "--set=feed.shards=2"];
    let args = [&SYSTEMS[..], &shards, &[&urls]].concat();
    let survivor = Site::temporary();
    let mut other = Site::temporary();
    other.registry = survivor.registry;
    let _up = block_in_place(|| survivor.start(&[&["registry"], &args[..]].concat()));
    let mut client = GraphClient::new(survivor.graph_resp);

    for (lost, kept) in [(1, 0), (0, 1)] {
        let process = block_in_place(|| other.start(&args));
        until_serving(&other, 100..=156).await;
        // One server is silent, and the other refuses connections.
        if lost == 0 { servers[lost].freeze(true) } else { servers[lost].crash().await }.unwrap();
        until_serving(&survivor, 1..=127).await;
        assert_writable(&mut client, kept, kept).await;

        block_in_place(|| drop(process));
        until_serving(&survivor, 128..=128).await;
        assert_writable(&mut client, kept, kept).await;
        let path = format!("/v1/objects/{}", ids_on(lost).next().unwrap());
        eventually("writes to the lost shard are refused", async || {
            let response = block_in_place(|| request(survivor.graph, "DELETE", &path, "localhost", &[], b""));
            response.status == 503 && response.text().contains("read-only")
        })
        .await;

        if lost == 0 { servers[lost].freeze(false) } else { servers[lost].start().await }.unwrap();
        until_serving(&survivor, 256..=256).await;
        assert_writable(&mut client, kept, lost).await;
    }
}

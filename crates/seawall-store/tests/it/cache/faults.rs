//! Redis is killed, halted, emptied, promoted and grows under load: every question is answered, and nobody reads anything
//! older than what he has written himself.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use seawall_policy::Rng;
use seawall_store::cache::Tier;
use seawall_testkit::servers::redis::nodes::{Cluster, Node, Watched};

use super::shared::{cluster, sentinels, url};
use super::{Process, World, eventually};

/// Keys that each process writes, and all read.
const KEYS: u64 = 20;
/// No answer takes longer than this: two calls to a Redis that stands still, the looks for another's answer, and the
/// source, with a busy machine's share of all that.
const ANSWER_MAX: Duration = Duration::from_secs(5);

/// What the load found out.
#[derive(Default)]
struct Seen {
    answers: AtomicU64,
    from_redis: AtomicU64,
}

/// Writes its own keys and reads everybody's until it is told to stop.
async fn load(p: &Process, number: u64, stop: &AtomicBool, seen: &Seen) {
    let mut luck = Rng::new(number);
    let mut written = vec![0_u64; KEYS as usize];
    while !stop.load(Ordering::SeqCst) {
        let (owner, key) = (luck.below(2), luck.below(KEYS));
        let name = format!("{owner}-{key}");
        if owner == number && luck.below(10) == 0 {
            written[key as usize] += 1;
            p.put(&name, written[key as usize]).await;
        }
        let begun = p.host.clock.now();
        let (value, tier) = p.beyond(&name).await;
        let took = p.host.clock.now().since(begun);
        assert!(took < ANSWER_MAX, "{took:?} for {name}");
        if owner == number {
            let value = value.map_or(0, |value| value.parse().unwrap());
            assert_eq!(value, written[key as usize], "{name} from {tier:?}: it was written here");
        }
        seen.answers.fetch_add(1, Ordering::SeqCst);
        seen.from_redis.fetch_add(u64::from(tier == Tier::Redis), Ordering::SeqCst);
    }
}

/// Two processes under load while `harm` is done. Afterwards Redis is used again, and a process that starts then finds
/// what is true.
pub(super) async fn under_load(world: &World, url: &str, harm: impl AsyncFnOnce()) {
    let (a, b) = (world.process(url).await, world.process(url).await);
    let (stop, seen) = (AtomicBool::new(false), Seen::default());
    let harming = async {
        tokio::time::sleep(Duration::from_millis(300)).await;
        harm().await;
        let before = seen.from_redis.load(Ordering::SeqCst);
        eventually("redis is used again", async || seen.from_redis.load(Ordering::SeqCst) > before + 100)
            .await;
        stop.store(true, Ordering::SeqCst);
    };
    tokio::join!(load(&a, 0, &stop, &seen), load(&b, 1, &stop, &seen), harming);
    let c = world.process(url).await;
    for owner in 0..2 {
        for key in 0..KEYS {
            let name = format!("{owner}-{key}");
            let truth = c.question(&name).await.unwrap().0.map(super::text);
            assert_eq!(c.beyond(&name).await.0, truth, "{name}");
        }
    }
}

#[tokio::test]
async fn killed_and_started_again() {
    let mut redis = Node::start().await.unwrap();
    under_load(&World::new(), &url(&redis), async || {
        for _ in 0..3 {
            redis.kill().await.unwrap();
            tokio::time::sleep(Duration::from_millis(200)).await;
            redis.restart().await.unwrap();
            tokio::time::sleep(Duration::from_millis(700)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn halted_and_going_on() {
    let mut redis = Node::start().await.unwrap();
    under_load(&World::new(), &url(&redis), async || {
        for _ in 0..3 {
            redis.process().pause().unwrap();
            tokio::time::sleep(Duration::from_millis(500)).await;
            redis.process().resume().unwrap();
            tokio::time::sleep(Duration::from_millis(700)).await;
        }
    })
    .await;
}

#[tokio::test]
async fn emptied() {
    let redis = Node::start().await.unwrap();
    under_load(&World::new(), &url(&redis), async || empty(&redis).await).await;
}

/// Once in a tenth of a second, for one second.
pub(super) async fn empty(redis: &Node) {
    for _ in 0..10 {
        redis.cli(&["flushall"]).await.unwrap();
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

#[tokio::test]
async fn the_master_dies_and_sentinels_promote_the_replica() {
    let mut watched = Watched::start().await.unwrap();
    under_load(&World::new(), &sentinels(&watched), async || {
        let port = watched.servers[1].address().port().to_string();
        watched.servers[0].kill().await.unwrap();
        watched.sentinels[0].says(&["sentinel", "get-master-addr-by-name", "main"], &port).await.unwrap();
        // The old one comes back as a replica; nobody must write to it or believe it.
        watched.servers[0].restart().await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn a_master_of_the_cluster_dies_and_its_replica_takes_over() {
    let mut six = Cluster::start().await.unwrap();
    under_load(&World::new(), &cluster(&six), async || {
        six.nodes[2].kill().await.unwrap();
        six.nodes[0].says(&["cluster", "nodes"], "master,fail ").await.unwrap();
        six.nodes[0].says(&["cluster", "info"], "cluster_state:ok").await.unwrap();
        six.nodes[2].restart().await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn the_master_and_the_first_sentinel_stay_halted_and_the_others_promote_the_replica() {
    let mut watched = Watched::start().await.unwrap();
    under_load(&World::new(), &sentinels(&watched), async || {
        let port = watched.servers[1].address().port().to_string();
        watched.servers[0].process().pause().unwrap();
        watched.sentinels[0].process().pause().unwrap();
        watched.sentinels[1].says(&["sentinel", "get-master-addr-by-name", "main"], &port).await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn the_first_master_of_the_cluster_stays_halted_and_its_replica_takes_over() {
    let mut six = Cluster::start().await.unwrap();
    under_load(&World::new(), &cluster(&six), async || {
        six.nodes[0].process().pause().unwrap();
        six.nodes[1].says(&["cluster", "nodes"], "master,fail ").await.unwrap();
        six.nodes[1].says(&["cluster", "info"], "cluster_state:ok").await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn a_pair_joins_the_cluster_and_slots_move_to_it() {
    let six = Cluster::start().await.unwrap();
    let pair = [Cluster::node().await.unwrap(), Cluster::node().await.unwrap()];
    under_load(&World::new(), &cluster(&six), async || six.grow(&pair).await.unwrap()).await;
}
